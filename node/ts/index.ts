// The public API of `leaselock`.

/// <reference lib="esnext.disposable" preserve="true" />

export type { AwsCredentials } from "./credentials.js";
export {
  BusyError,
  type ErrorCode,
  FencedError,
  FingerprintMismatchError,
  GaveUpError,
  LeaselockError,
  LostError,
  ResultMissingError,
  UnavailableError,
  UnconfirmedError,
} from "./errors.js";
export { escape } from "./escape.js";
export type { Guard, OwnedGuard } from "./guard.js";
export type { HolderInfo, Owner, PastHolder } from "./info.js";
export { version } from "./load.js";
export { Lock } from "./lock.js";
export { type OpenOptions, open } from "./open.js";
export type { CallOptions, LeaseOptions, LockOptions } from "./options.js";
export { Quorum, Store } from "./store.js";

// The public API of `leaselock`.

/// <reference lib="esnext.disposable" preserve="true" />
/// <reference types="node" preserve="true" />

export type { AttemptOptions, Period, Run, ScheduledRun } from "./attempt.js";
export type { AwsCredentials } from "./credentials.js";
export {
  type BatchInfo,
  type BatchOptions,
  type BatchReport,
  Each,
  type EachOptions,
  type Item,
  type ItemFailure,
  ItemsFailedError,
} from "./each.js";
export { Election, type Leader } from "./election.js";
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
export type { LockEvent } from "./events.js";
export { Claimed, type Data, Fence, type FenceOptions, Objects, type ObjectsOptions } from "./fence.js";
export type { DetachedLease, Guard, OwnedGuard } from "./guard.js";
export type {
  Completed,
  HolderInfo,
  LockInfo,
  Owner,
  PastHolder,
  PeriodInfo,
  QuorumInfo,
  QuorumMember,
  WaiterInfo,
} from "./info.js";
export type { Plain } from "./json.js";
export { version } from "./load.js";
export { Lock } from "./lock.js";
export type { Codec, CodedOnce, Forgotten, Once, OnceOptions, OncePer, OncePerOptions } from "./once.js";
export { type OpenOptions, open } from "./open.js";
export type { CallOptions, ForgetOptions, LeaseOptions, LockOptions } from "./options.js";
export type { RepairOptions, RepairReport, View } from "./repair.js";
export type { LockVerdict, Overview, StatusOptions, Verdict, Wait } from "./status.js";
export { Quorum, Store } from "./store.js";

// The errors of the package, and how those of the addon become them.

import { fromReport, type HolderInfo, type PastHolder } from "./info.js";

/** What went wrong. docs/reference/errors.md says how to react to each. */
export type ErrorCode =
  | "InvalidName"
  | "InvalidOptions"
  | "InvalidUrl"
  | "MissingCredentials"
  | "StoreNotFound"
  | "PermissionDenied"
  | "Unavailable"
  | "UnfitStore"
  | "UnreadableRecord"
  | "WrongKind"
  | "LimitMismatch"
  | "OutsideRoot"
  | "Busy"
  | "Deadlock"
  | "ResultMissing"
  | "FingerprintMismatch"
  | "GaveUp"
  | "ItemsFailed"
  | "Lost"
  | "Fenced"
  | "Conflict"
  | "AlreadyExists"
  | "Unconfirmed"
  | "TokenMismatch"
  | "NotHeld"
  | "ShutDown"
  | "Internal";

/** Test runners and bundlers load the package several times. All copies share this symbol, but not their classes. */
const BRAND = Symbol.for("leaselock.error");

/** The class of each code that has its own. */
const classes = new Map<ErrorCode, new (message: string) => LeaselockError>();

/** @internal Makes `errorClass` the class of `code`. Its name is spelt out, because bundlers rename classes. */
export function register(code: ErrorCode, errorClass: new (message: string) => LeaselockError): void {
  classes.set(code, errorClass);
  setName(errorClass, `${code}Error`);
}

function setName(errorClass: { prototype: unknown }, value: string): void {
  Object.defineProperty(errorClass, "name", { value });
  Object.defineProperty(errorClass.prototype, "name", { value, writable: true, configurable: true });
}

/**
 * The base class of all leaselock errors. Its `code` says what went wrong, and the codes that programs often handle
 * have a subclass. `instanceof` also recognises the errors of another copy of the package.
 */
export class LeaselockError extends Error {
  readonly code: ErrorCode;
  /** What the work of a `Once` had returned in this call before the error. Test for it with `"result" in error`. */
  declare readonly result?: unknown;

  constructor(message: string, code: ErrorCode = "Internal") {
    super(message);
    this.code = code;
  }

  static {
    setName(LeaselockError, "LeaselockError");
    Object.defineProperty(LeaselockError.prototype, BRAND, { value: true });
    Object.defineProperty(LeaselockError, Symbol.hasInstance, {
      value(this: typeof LeaselockError, error: { [BRAND]?: true; code: ErrorCode } | null | undefined) {
        if (Object.prototype.isPrototypeOf.call(this.prototype, error as object)) return true;
        return error?.[BRAND] === true && (this === LeaselockError || this === classes.get(error.code));
      },
    });
  }
}

/** The lock stayed busy until the timeout. */
export class BusyError extends LeaselockError {
  override readonly code = "Busy";
  /** Who had the lock, or the first of several. It is null if only other waiters were in the way. */
  readonly holder: HolderInfo | null = null;
}
register("Busy", BusyError);

/** The lease has ended, so another process may have the lock. Stop the work. */
export class LostError extends LeaselockError {
  override readonly code = "Lost";
  /**
   * Why, as a string that your code can compare. These are the most common, and docs/reference/errors.md lists the others:
   *
   * - "expired": the lease was not renewed in time, for example because the process was frozen.
   * - "unreachable": the store did not respond to a renewal in time.
   * - "taken_over": another process took over the lock.
   * - "broken": an operator took the lock away.
   * - "released": your own program released the lock, or shut the store down.
   */
  readonly reason: string = "released";
}
register("Lost", LostError);

/** The work of a `Once` used up its `maxAttempts` without success, and was not run again. */
export class GaveUpError extends LeaselockError {
  override readonly code = "GaveUp";
  /** The number of unsuccessful attempts. */
  readonly attempts: number = 0;
  /** The last of them. */
  readonly lastFailure: PastHolder | null = null;
}
register("GaveUp", GaveUpError);

/** The key of a `Once` succeeded with another `fingerprint`, so its result does not belong to this request. */
export class FingerprintMismatchError extends LeaselockError {
  override readonly code = "FingerprintMismatch";
}
register("FingerprintMismatch", FingerprintMismatchError);

/** The work of a `Once` is done and will not run again, but its result could not be stored or decoded. */
export class ResultMissingError extends LeaselockError {
  override readonly code = "ResultMissing";
}
register("ResultMissing", ResultMissingError);

/** The store is not responding. Try again later. */
export class UnavailableError extends LeaselockError {
  override readonly code = "Unavailable";
}
register("Unavailable", UnavailableError);

/** The store did not confirm a write, which may or may not have happened. */
export class UnconfirmedError extends LeaselockError {
  override readonly code = "Unconfirmed";
}
register("Unconfirmed", UnconfirmedError);

/** The store refused a fenced write, because a later holder of the lock has claimed the object. Stop the work. */
export class FencedError extends LeaselockError {
  override readonly code = "Fenced";
}
register("Fenced", FencedError);

/** @internal The error for what the addon has thrown: see src/errors.rs. It gets the stack of the caller. */
export function fromNative(thrown: unknown): LeaselockError {
  const text = String(Object(thrown).message);
  // Anything else is a panic, or a complaint of napi-rs about an argument that we should have checked.
  if (!text.startsWith('{"')) {
    return Object.assign(new LeaselockError(`internal error in leaselock: ${text}`, "Internal"), { cause: thrown });
  }

  const { kind, message, details } = JSON.parse(text) as { kind: string; message: string; details: object };
  const code = kind.replace(/(?:^|_)(.)/g, (_, letter: string) => letter.toUpperCase()) as ErrorCode;
  const errorClass = classes.get(code);
  const error = errorClass ? new errorClass(message) : new LeaselockError(message, code);
  return Object.assign(error, fromReport(details));
}

/** @internal Calls a synchronous function of the addon. */
export function callAddon<T>(operation: () => T): T {
  try {
    return operation();
  } catch (thrown) {
    throw thrown instanceof LeaselockError ? thrown : fromNative(thrown);
  }
}

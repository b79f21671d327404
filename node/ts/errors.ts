// The package's error classes, and the conversion from the addon's errors.

import { fromReport, type HolderInfo, type PastHolder } from "./info.js";

/** Identifies the kind of error. See docs/reference/errors.md for how to handle each code. */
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

/**
 * Marks our errors. Test runners and bundlers can load several copies of the package, which have separate classes but
 * share this symbol.
 */
const BRAND = Symbol.for("leaselock.error");

/** The subclass for each code that has one. */
const classes = new Map<ErrorCode, new (message: string) => LeaselockError>();

/** @internal Registers `errorClass` for `code`. Sets the class's name explicitly, because bundlers rename classes. */
export function register(code: ErrorCode, errorClass: new (message: string) => LeaselockError): void {
  classes.set(code, errorClass);
  setName(errorClass, `${code}Error`);
}

function setName(errorClass: { prototype: unknown }, value: string): void {
  Object.defineProperty(errorClass, "name", { value });
  Object.defineProperty(errorClass.prototype, "name", { value, writable: true, configurable: true });
}

/**
 * The base class of all leaselock errors.
 *
 * `code` identifies the kind of error, and commonly handled codes have their own subclass. `instanceof` also recognises
 * errors from other copies of the package.
 */
export class LeaselockError extends Error {
  readonly code: ErrorCode;
  /**
   * The value that a `Once`'s work returned in this call, if it returned before the error occurred. Test for it with
   * `"result" in error`. If the work was told to stop, the value may be partial.
   */
  declare readonly result?: unknown;
  /** With the code "ShutDown", the counts of a batch whose `deadline` left no time for its remaining items. */
  declare readonly report?: { total: number; done: number; ranHere: number };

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

/** The lock was still busy when the timeout elapsed. */
export class BusyError extends LeaselockError {
  override readonly code = "Busy";
  /** The lock's holder, or the first of several. Null if the call was blocked only by other waiters. */
  readonly holder: HolderInfo | null = null;
}
register("Busy", BusyError);

/** The lease has ended, so another process may hold the lock. Stop the work. */
export class LostError extends LeaselockError {
  override readonly code = "Lost";
  /**
   * Why the lease ended, as a string that your code can compare against. The most common values are:
   *
   * - "expired": the lease wasn't renewed in time, for example because the process was frozen.
   * - "unreachable": the store didn't respond to a renewal in time.
   * - "taken_over": another process took over the lock.
   * - "broken": an operator broke the lease.
   * - "released": your own program released the lock or shut down the store.
   *
   * See docs/reference/errors.md for the other values.
   */
  readonly reason: string = "released";
}
register("Lost", LostError);

/** A `Once` reached `maxAttempts` without a success, so its work wasn't run again. */
export class GaveUpError extends LeaselockError {
  override readonly code = "GaveUp";
  /** The number of unsuccessful attempts. */
  readonly attempts: number = 0;
  /** The last unsuccessful attempt. */
  readonly lastFailure: PastHolder | null = null;
}
register("GaveUp", GaveUpError);

/** A `Once`'s key already succeeded with a different `fingerprint`, so the stored result isn't for this request. */
export class FingerprintMismatchError extends LeaselockError {
  override readonly code = "FingerprintMismatch";
}
register("FingerprintMismatch", FingerprintMismatchError);

/** A `Once`'s work is done and won't run again, but its result couldn't be stored or decoded. */
export class ResultMissingError extends LeaselockError {
  override readonly code = "ResultMissing";
}
register("ResultMissing", ResultMissingError);

/** The store is not responding. Try again later. */
export class UnavailableError extends LeaselockError {
  override readonly code = "Unavailable";
}
register("Unavailable", UnavailableError);

/** The store didn't confirm a write, so the write may or may not have been applied. */
export class UnconfirmedError extends LeaselockError {
  override readonly code = "Unconfirmed";
}
register("Unconfirmed", UnconfirmedError);

/** The store rejected a fenced write because a later holder of the lock has claimed the object. Stop the work. */
export class FencedError extends LeaselockError {
  override readonly code = "Fenced";
}
register("Fenced", FencedError);

/** @internal Converts an error from the addon (see src/errors.rs). The new error has the caller's stack trace. */
export function fromNative(thrown: unknown): LeaselockError {
  const text = String(Object(thrown).message);
  // If the message isn't JSON, it's a panic, or napi-rs rejecting an argument that we should have validated.
  if (!text.startsWith('{"')) {
    return Object.assign(new LeaselockError(`internal error in leaselock: ${text}`, "Internal"), { cause: thrown });
  }

  const { kind, message, details } = JSON.parse(text) as { kind: string; message: string; details: object };
  const code = kind.replace(/(?:^|_)(.)/g, (_, letter: string) => letter.toUpperCase()) as ErrorCode;
  const errorClass = classes.get(code);
  const error = errorClass ? new errorClass(message) : new LeaselockError(message, code);
  return withoutPrinting("holder", Object.assign(error, fromReport(details)));
}

/**
 * @internal Hides a property with stored text from `console.log` and from the report of an uncaught error. In a log,
 * that text could be a command for the CI runner. The message has it in a safe form.
 */
export function withoutPrinting<E extends Error>(property: string, error: E): E {
  return property in error ? Object.defineProperty(error, property, { enumerable: false }) : error;
}

/** @internal Calls a synchronous addon function, converting anything it throws to a `LeaselockError`. */
export function callAddon<T>(operation: () => T): T {
  try {
    return operation();
  } catch (thrown) {
    throw thrown instanceof LeaselockError ? thrown : fromNative(thrown);
  }
}

// Work that runs once for each key, or once in each period of a schedule.

import { isAsyncFunction, isNativeError, isUint8Array } from "node:util/types";
import { type Checked, checkFunction, checkOptions, checkText, checkTimeout, nativeTimeout } from "./arguments.js";
import { ATTEMPT_OPTIONS, Attempt, type AttemptOptions, type Run, type ScheduledRun } from "./attempt.js";
import { call } from "./call.js";
import { callAddon, LeaselockError, ResultMissingError } from "./errors.js";
import { type Completed, fromJson, type LockInfo } from "./info.js";
import {
  findInexactInteger,
  fingerprintJson,
  type Json,
  NotJson,
  type Plain,
  resultJson,
  type VoidAsNull,
} from "./json.js";
import { type NativeAttempt, type NativeOnce, type NativeStore, native } from "./native.js";
import { type Target, waitFor } from "./nesting.js";
import { CALL_OPTIONS, type CallOptions, FORGET_OPTIONS, type ForgetOptions, optionsJson } from "./options.js";
import { warn, warnOfReturnedFunction } from "./warnings.js";
import { checkWork } from "./work.js";

/** The options of `Store.once`. */
export interface OnceOptions extends AttemptOptions {
  /** How long calls without their own timeout wait for another caller's attempt. By default they wait forever. */
  timeoutMs?: number | undefined;
  /**
   * A value that describes the request, such as the order that is to be paid. If the key has succeeded with another one,
   * the call rejects with a `FingerprintMismatchError`. Only a digest is stored.
   *
   * It is bytes, or data that may contain bigints and objects with `toJSON`, such as dates. Values that are equal as JSON
   * match, whatever the order of their properties, and also between languages.
   */
  fingerprint?: unknown;
}

/** The options of `Store.oncePer`. Attempts count within a period, and a success lasts for its period. */
export interface OncePerOptions extends Omit<OnceOptions, "retentionMs"> {
  /**
   * Your scheduler's time zone, such as "Europe/Berlin" or "UTC". Every schedule needs one, unless it has even intervals of
   * at most an hour, as "10m" has.
   */
  timezone?: string | undefined;
}

/**
 * Two more options of `once`, for results that are not plain data.
 *
 * ```ts
 * store.once(key, { encode: (date: Date) => date.toISOString(), decode: (text) => new Date(text) });
 * ```
 */
export interface Codec<T, Stored> {
  /** Turns the result into plain data, and must not be async. If it throws, the work still counts as done. */
  encode: ((result: T) => Stored) & PlainEncoder<T, Stored>;
  /** Turns that data back into a result, for the callers that have not run the work. */
  decode: (stored: Stored) => T;
}

// The compiler does not resolve `Plain` for a type parameter, but it does see whether that extends `Json`. Its message
// is about the first function of a union, so that one has only `Plain`, whose advice would otherwise be left out.
// biome-ignore lint/suspicious/noConfusingVoidType: work may return nothing.
type PlainWork<T> = WorkReturning<Plain<T>> | WorkReturning<Plain<T> | Json | void>;
type PlainEncoder<T, Stored> = ((result: T) => NoInfer<Plain<Stored>>) | ((result: T) => Json);
type WorkReturning<T> = (run: Run) => NoInfer<T | PromiseLike<T>>;

/** Work that runs once under a key. Created by `Store.once`. */
export interface Once {
  /** The key of the work. */
  readonly key: string;

  /**
   * Runs `work` and records its result, unless the key has already succeeded: then it returns the recorded result. While
   * another caller is running the work, it waits. If the work throws, `run` rejects with that error, and the next
   * caller runs it again.
   *
   * ```ts
   * const receipt = await store.once(`payments/${order.id}`, { fingerprint: order.cents }).run(({ key, signal, check }) => {
   *   check();
   *   return charge(order, { idempotencyKey: key, signal });
   * });
   * ```
   *
   * **A crash can repeat the work** if it happens before the success is recorded, so execution is at-least-once, as
   * long as a caller retries. Pass the key to the services that you call, as their idempotency key. Commit inside the
   * work, because a later rollback leaves the key done.
   *
   * After a loss or an abort, `run.signal` tells the work to stop, and the call waits until it has. **Work that returns
   * counts as done even then**, so work that gives up must throw, as `check()` does.
   *
   * The result must be plain data of at most 64 KiB as JSON, unless you pass `encode` and `decode`. A property that is
   * `undefined` is left out, and any other `undefined` is stored as null. If one of the errors below occurs after the work
   * has returned, the error has that value as its `result`.
   *
   * The compiler checks the result against the `Plain` type, whose description also shows how to write a generic wrapper.
   *
   * @throws {BusyError} The timeout elapsed or the period ended, and the work did not run in this call.
   * @throws {FingerprintMismatchError} The key already succeeded with a different `fingerprint`.
   * @throws {GaveUpError} `maxAttempts` attempts were unsuccessful.
   * @throws {ResultMissingError} The work is done and will not run again, but its result is not available.
   * @throws {LostError} The lease was lost. Either the work has stopped, or another attempt has taken its place.
   * @throws {UnconfirmedError} The work is done, but the store did not confirm that within `recordTimeoutMs`. Call the
   * key again on the same `Store`, which records the result without running the work.
   * @throws {LeaselockError} With the code "Deadlock" if the call comes from work that holds this name, as a key or a lock.
   * A call with a `timeoutMs` waits instead, and gets that code only if such work still runs when the time is over, or if that work loses the key.
   * With "InvalidOptions" if the work returns something that is still in progress, such as a child process or a stream
   * that is being written. That is a failed attempt.
   */
  run<T>(work: ((run: Run) => T | PromiseLike<T>) & PlainWork<T>, options?: CallOptions): Promise<VoidAsNull<T>>;

  /** Reads from the store whether the work is running or done, and the history of its attempts. */
  inspect(): Promise<LockInfo>;

  /**
   * Erases the key's success or its failed attempts, so that the next caller runs the work again, and returns what it
   * erased. Pass `expect` or `force`.
   *
   * @throws {LeaselockError} With the code "NotHeld" if there is nothing to erase, or the work is running. With
   * "TokenMismatch" if `expect` is the token of another attempt.
   */
  forget(options: ForgetOptions): Promise<Forgotten>;
}

/** What `Once.forget` erased. If that was a success, it also has the fields of `Completed`. */
export interface Forgotten extends Partial<Completed> {
  /** The number of failed attempts. It is 0 after a success. */
  attempts: number;
}

/** A scheduled job. Created by `Store.oncePer`. */
export interface OncePer extends Omit<Once, "run"> {
  /**
   * Like `Once.run`, but a result that cannot be stored is not an error. Later calls of that period get `undefined`.
   * You get a warning if that result is a function, or if `encode` fails.
   */
  run<T>(work: (run: ScheduledRun) => T | PromiseLike<T>, options?: CallOptions): Promise<VoidAsNull<T> | undefined>;
}

/** A `Once` or `OncePer` with `encode` and `decode`, whose work returns a `T`. */
export interface CodedOnce<T, R extends Run = Run> extends Omit<Once, "run"> {
  /** Like `Once.run` or `OncePer.run`, but the result is stored through `encode`. */
  run(work: (run: R) => T | PromiseLike<T>, options?: CallOptions): Promise<R extends ScheduledRun ? T | undefined : T>;
}

const { retentionMs, ...ATTEMPT_OPTIONS_IN_PERIOD } = ATTEMPT_OPTIONS;

const SHARED_OPTIONS = {
  ...ATTEMPT_OPTIONS_IN_PERIOD,
  timeoutMs: checkTimeout,
  fingerprint: checkFingerprint,
  encode: checkEncode,
  decode: checkFunction,
};

/** @internal */
export const ONCE_OPTIONS = { ...SHARED_OPTIONS, retentionMs };

/** @internal */
export const ONCE_PER_OPTIONS = { ...SHARED_OPTIONS, timezone: checkText };

/** Returns bytes, or JSON text. */
function checkFingerprint(value: unknown, what: string): Uint8Array | string {
  if (isUint8Array(value)) return value;
  try {
    return fingerprintJson(value);
  } catch (error) {
    if (!(error instanceof NotJson)) throw error;
    throw new LeaselockError(`${what} must be JSON-serializable, but ${error.message}`, "InvalidOptions");
  }
}

/** Otherwise the program would learn of its mistake only after the work, whose result is lost by then. */
function checkEncode(value: unknown, what: string): (result: unknown) => unknown {
  if (isAsyncFunction(value)) {
    throw new LeaselockError(`${what} must not be async: await what it needs inside the work`, "InvalidOptions");
  }
  return checkFunction(value, what);
}

/** @internal The one class behind `Once`, `OncePer` and `CodedOnce`. */
export class AnyOnce implements CodedOnce<unknown> {
  readonly key: string;
  readonly #store: NativeStore;
  readonly #native: NativeOnce;
  readonly #timeoutMs: number | undefined;
  readonly #isScheduled: boolean;
  readonly #keepsOutput: boolean;
  readonly #encode: ((result: unknown) => unknown) | undefined;
  readonly #decode: ((stored: unknown) => unknown) | undefined;

  constructor(
    store: NativeStore,
    key: string,
    options: Checked<typeof ONCE_OPTIONS & typeof ONCE_PER_OPTIONS> & { schedule?: string },
  ) {
    const { timeoutMs, fingerprint, encode, decode, ...others } = options;
    if (!encode !== !decode) {
      throw new LeaselockError("pass both encode and decode, so that all callers get one result", "InvalidOptions");
    }
    this.key = key;
    this.#store = store;
    this.#timeoutMs = timeoutMs;
    this.#isScheduled = options.schedule !== undefined;
    this.#keepsOutput = options.keepOutput ?? false;
    this.#encode = encode;
    this.#decode = decode;

    this.#native = callAddon(() => new native.Once(store, key, optionsJson(others)));
    if (typeof fingerprint === "string") callAddon(() => this.#native.fingerprintJson(fingerprint));
    else if (fingerprint) callAddon(() => this.#native.fingerprintBytes(fingerprint));
  }

  async run(work: (run: Run) => unknown, options?: CallOptions): Promise<unknown> {
    checkWork(work, "the work of run()");
    const { signal, timeoutMs = this.#timeoutMs } = checkOptions(options, CALL_OPTIONS, "run()");

    const target: Target = { kind: "key", names: new Set([this.key]), stores: [this.#store] };
    const limitMs = nativeTimeout(timeoutMs);
    let started: NativeAttempt | string;
    try {
      started = await waitFor(target, () => this.#native.start(limitMs), { signal, timeoutMs: limitMs });
    } catch (error) {
      if (this.#isHarmless(error)) return undefined;
      throw error;
    }
    if (typeof started === "string") return await this.#fromRecord(started);

    const current = new Attempt(started, this.#store, signal);
    const result = await current.perform(work, this.#keepsOutput);
    try {
      await this.#record(current, result);
    } catch (error) {
      if (this.#isHarmless(error)) return result;
      // This may be the only copy of a receipt. It is not enumerable, so that loggers leave it out.
      throw Object.defineProperty(error, "result", { value: result, writable: true, configurable: true });
    }
    return result === undefined && !this.#encode ? null : result;
  }

  async inspect(): Promise<LockInfo> {
    return fromJson(await call(() => this.#native.inspect()));
  }

  async forget(options: ForgetOptions): Promise<Forgotten> {
    const checked = checkOptions(options, FORGET_OPTIONS, "forget()");
    return fromJson(await call(() => this.#native.forget(JSON.stringify(checked))));
  }

  /** Few programs need the result of a scheduled job, so its lack must not make a job that is done look failed. */
  #isHarmless(error: unknown): boolean {
    return this.#isScheduled && error instanceof ResultMissingError;
  }

  async #record(current: Attempt, result: unknown): Promise<void> {
    let json: string;
    try {
      json = resultJson(this.#encode ? this.#encode(result) : result);
    } catch (cause) {
      // Everybody can read the reason, so it gets no message of the program, which may contain secrets.
      const fault = cause instanceof NotJson ? cause.message : "its conversion threw an exception";
      const reason = `${fault} (hint: return plain data, or convert it with the encode and decode options)`;
      return await current.recordWithoutResult(reason.toWellFormed()).catch((error) => {
        if (this.#isHarmless(error)) this.#warnOfMistake(result, cause);
        throw error instanceof ResultMissingError && !(cause instanceof NotJson)
          ? Object.assign(error, { cause })
          : error;
      });
    }
    await current.record(json);
  }

  /** A scheduled job gets no error for a result that was not stored, so nothing else would show these two mistakes. */
  #warnOfMistake(result: unknown, cause: unknown): void {
    if (typeof result === "function") {
      warnOfReturnedFunction(this.key);
    } else if (this.#encode) {
      const details = isNativeError(cause) ? `: ${cause.message}` : "";
      const message = `${this.key}: the job counts as done, but encode failed, so its result is not stored${details}`;
      warn(message, "LEASELOCK_RESULT");
    }
  }

  async #fromRecord(json: string): Promise<unknown> {
    const start = `the work of ${JSON.stringify(this.key)} is done and will not run again, but its result`;
    // A wrong id is worse than none.
    const inexact = findInexactInteger(json);
    if (inexact) {
      throw new ResultMissingError(
        `${start} has the integer ${inexact}, which JavaScript would round ` +
          "(hint: let the work store such integers as strings)",
      );
    }
    const stored = JSON.parse(json);
    try {
      return this.#decode ? await this.#decode(stored) : stored;
    } catch (cause) {
      const message = `${start} cannot be decoded`;
      if (this.#isScheduled) {
        warn(message, "LEASELOCK_RESULT");
        return undefined;
      }
      // The caller would take the cause for a failure of the work, and might pay again under a new key.
      throw Object.assign(new ResultMissingError(message), { cause });
    }
  }
}

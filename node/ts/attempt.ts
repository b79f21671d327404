// One attempt at work that runs once. `Once` and `Each` share it, and its two rules:
//
// - Work that has returned is recorded as done, even after an abort or a loss. Otherwise the next caller would, for
//   example, charge a card again.
// - Work that has thrown is not recorded, and its key is free at once.

import { checkBoolean, checkCount, checkDuration } from "./arguments.js";
import { type Guard, guardOf } from "./guard.js";
import { fromJson } from "./info.js";
import { Lease } from "./lease.js";
import { type NativeAttempt, type NativeStore, native } from "./native.js";
import { runAsHolder, type Target } from "./nesting.js";
import { LEASE_OPTIONS, type LeaseOptions } from "./options.js";
import { finishAttempt } from "./work.js";

/** The guard of one attempt at work that runs once. It holds the lock of the key. */
export interface Run extends Guard {
  /**
   * The key, which is the same in every attempt. Pass it to a payment provider as the idempotency key. With `oncePer` it
   * is also the same in every period, so add `period.start`, or the provider may skip the next period's charge.
   */
  readonly key: string;
  /** The number of this attempt: 1, plus the unsuccessful attempts since the key's last success. */
  readonly attempt: number;
  /** The period for which the work runs, if it comes from `oncePer`. */
  readonly period: Period | null;
  /** How many consecutive periods just before this one had no success. It is 0 without a schedule. */
  readonly missedPeriods: number;
}

/** The `Run` that the work of `oncePer` gets. */
export interface ScheduledRun extends Run {
  /** The period for which the work runs. */
  readonly period: Period;
}

/** The time from one firing of a schedule to the next. */
export interface Period {
  /** The firing time with which the period begins. */
  readonly start: Date;
  /** The next firing time, which is no longer part of the period. */
  readonly end: Date;
}

/** The options that `once` and `each` share. */
export interface AttemptOptions extends LeaseOptions {
  /**
   * How long a success counts: 1 s to 100 years. After that time, the next caller runs the work again. By default it
   * counts forever.
   */
  retentionMs?: number | undefined;
  /**
   * Give up on the key after this many attempts have failed, crashed or been stopped, until somebody forgets it.
   * Only the count is stored, so a higher limit lets the work run again. By default there is no limit.
   */
  maxAttempts?: number | undefined;
  /** The minimum delay between the end of a failed attempt and the next one. Until then the key counts as busy. */
  retryAfterMs?: number | undefined;
  /**
   * If the store fails after the work returns, recording the success is retried for one TTL plus this long. The
   * default is 5 minutes.
   */
  recordTimeoutMs?: number | undefined;
  /**
   * Accept a key with a word such as "undefined", "null" or "[object Object]". By default it is refused with the code
   * "InvalidName", because it was probably made from a missing value, so that unrelated calls would share one result.
   */
  trustKey?: boolean | undefined;
  /**
   * If the work throws, store the error's message, which `leaselock show` then prints on any host. By default only its
   * name is stored, because a message can contain secrets.
   */
  keepOutput?: boolean | undefined;
}

/** @internal */
export const ATTEMPT_OPTIONS = {
  ...LEASE_OPTIONS,
  retentionMs: checkDuration,
  maxAttempts: checkCount,
  retryAfterMs: checkDuration,
  recordTimeoutMs: checkDuration,
  trustKey: checkBoolean,
  keepOutput: checkBoolean,
};

/** @internal */
export class Attempt {
  readonly #store: NativeStore;
  readonly #target: Target;
  readonly #lease: Lease;
  readonly #run: Run;

  constructor({ guard, details }: NativeAttempt, store: NativeStore, signal: AbortSignal | undefined) {
    const members = fromJson<Omit<Run, keyof Guard>>(details);
    this.#store = store;
    this.#target = { kind: "key", names: new Set([members.key]), stores: [store] };
    this.#lease = new Lease(guard, members.key, [store], signal);
    this.#run = Object.assign(guardOf(this.#lease), members);
  }

  get key(): string {
    return this.#run.key;
  }

  /** As `Lease.perform`. If it returns, the caller has to record the success. */
  async perform<T>(work: (run: Run) => T | PromiseLike<T>, keepsOutput: boolean): Promise<T> {
    const finish = () => finishAttempt(work(this.#run));
    const onError = keepsOutput ? (error: unknown) => this.#keepOutput(error) : undefined;
    return await this.#lease.perform(() => runAsHolder(this.#target, this.#lease, finish), onError);
  }

  #keepOutput(error: unknown): void {
    try {
      this.#lease.native.keepOutput(this.#store, String(error));
    } catch {
      // Not everything that can be thrown has a text, and the key must be released all the same.
    }
  }

  /** Records the success with this JSON text. */
  async record(result: string): Promise<void> {
    await this.#lease.end(() => native.recordResult(this.#lease.native, result));
  }

  /** Records the success with the reason why its result cannot be stored. It rejects with a `ResultMissingError`. */
  async recordWithoutResult(reason: string): Promise<void> {
    await this.#lease.end(() => native.recordWithoutResult(this.#lease.native, reason));
  }
}

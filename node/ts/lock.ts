// Locks of every kind: plain, for readers and writers, permits of a semaphore, several at once, and on a quorum.

import { checkOptions, checkSignal, checkText, nativeTimeout } from "./arguments.js";
import { call } from "./call.js";
import { BusyError } from "./errors.js";
import { type Guard, guardOf, type OwnedGuard, ownedGuardOf } from "./guard.js";
import { fromJson, type LockInfo } from "./info.js";
import { Lease } from "./lease.js";
import type { NativeLock } from "./native.js";
import { runAsHolder, type Target, waitFor } from "./nesting.js";
import { CALL_OPTIONS, type CallOptions } from "./options.js";
import { checkWork, finishUnderLock } from "./work.js";

/** @internal */
export interface LockParts {
  target: Target;
  native: NativeLock;
  timeoutMs: number | undefined;
  canDetach?: boolean;
}

/**
 * A lock, created by a `Store` or a `Quorum`. Any number of calls can use it concurrently, and they exclude each
 * other just as other processes do.
 *
 * It is not reentrant: if the work of `run` starts a call that waits for its own name without a timeout, that call fails
 * with the code "Deadlock", even if both only read. For a semaphore, it fails if the permits of both exceed the limit.
 * These deadlocks are not detected: a wait by the holder of a guard from `acquire`, in another thread, or for permits
 * that fit but never come, because their holders wait too or an earlier waiter needs yours.
 */
export class Lock {
  /** The lock's name. For `lockAll`, the names with commas between them. */
  readonly name: string;
  readonly #parts: LockParts;

  /** @internal */
  constructor(parts: LockParts) {
    this.name = [...parts.target.names].join(", ");
    this.#parts = parts;
  }

  /**
   * Acquires the lock, runs `work`, releases the lock, and returns the work's result.
   *
   * ```ts
   * await store.lock("etl/nightly").run(async ({ signal, token }) => {
   *   await rebuild({ signal, token });
   * }, { timeoutMs: 5_000 });
   * ```
   *
   * After a loss or an abort, `guard.signal` tells the work to stop, and `run` waits until it has. If the work throws,
   * the next holder's `previous` says "failed" with the error's name, and `run` rejects with that error. If the work returns an
   * array of promises, as `() => files.map(upload)` does, the lock is held until they have settled.
   *
   * @throws {BusyError} The timeout elapsed, and the work did not run.
   * @throws {LostError} The lease was lost during the work, which may have overlapped with another holder's.
   * @throws {LeaselockError} With the code "InvalidOptions" if the work returns something that would keep running
   * without the lock, such as a child process that is still running, or an Observable.
   */
  async run<T>(work: (guard: Guard) => T | PromiseLike<T>, options?: CallOptions): Promise<T> {
    checkWork(work, "the work of run()");
    const lease = await this.acquireLease(checkOptions(options, CALL_OPTIONS, "run()"));
    const result = await lease.perform(() => this.runWork(lease, work));
    await lease.release();
    return result;
  }

  /**
   * Waits for the lock, and returns a guard that you must release. Prefer `run`, which cannot forget that.
   *
   * ```ts
   * await using guard = await store.lock("report").acquire();
   * ```
   *
   * @throws {BusyError} The timeout elapsed.
   */
  async acquire(options?: CallOptions): Promise<OwnedGuard> {
    return this.#guardOf(await this.acquireLease(checkOptions(options, CALL_OPTIONS, "acquire()")));
  }

  /**
   * Like `acquire`, but returns null if the lock is busy. `await using` accepts that.
   *
   * When several processes are busy with one read-write lock or semaphore, a reader or permit can be refused despite
   * free capacity.
   */
  async tryAcquire(options?: Pick<CallOptions, "signal">): Promise<OwnedGuard | null> {
    const { signal } = checkOptions(options, { signal: checkSignal }, "tryAcquire()");
    try {
      return this.#guardOf(await this.acquireLease({ signal, timeoutMs: 0 }));
    } catch (error) {
      if (error instanceof BusyError && error !== signal?.reason) return null;
      throw error;
    }
  }

  /**
   * Continues a lease left by `OwnedGuard.detach`, usually in another process. This renews it, and works even after it
   * expires if nobody has taken the lock. The lease keeps its TTL, and gets all other options from this lock. Resume it
   * in only one process, because two would both hold the lock until one of them notices.
   *
   * @throws {LostError} The lease was released, broken or taken over.
   * @throws {UnavailableError} The store did not confirm the renewal. You can retry.
   * @throws {LeaselockError} With the code "InvalidOptions" if this is not a plain lock, or has a different `ttlMs`.
   */
  async resume(holder: string): Promise<OwnedGuard> {
    checkText(holder, "the holder of resume()");
    const guard = await call(() => this.#parts.native.resume(holder));
    return this.#guardOf(new Lease(guard, this.name, this.#parts.target.stores, undefined));
  }

  /**
   * Releases a lease left by `OwnedGuard.detach`, without resuming it. It is safe to repeat the call.
   *
   * @throws {LostError} The lease was broken or taken over.
   */
  async releaseDetached(holder: string): Promise<void> {
    checkText(holder, "the holder of releaseDetached()");
    await call(() => this.#parts.native.releaseDetached(holder));
  }

  /**
   * Reads from the store who holds the lock, who waits for it, and its history.
   *
   * @throws {LeaselockError} With the code "InvalidOptions" for `lockAll` and on a quorum, which have several records.
   */
  async inspect(): Promise<LockInfo> {
    return fromJson(await call(() => this.#parts.native.inspect()));
  }

  #guardOf(lease: Lease): OwnedGuard {
    return ownedGuardOf(lease, this.#parts.canDetach ?? false);
  }

  /** @internal */
  protected async acquireLease({ signal, timeoutMs = this.#parts.timeoutMs }: CallOptions): Promise<Lease> {
    const { target, native } = this.#parts;
    const limitMs = nativeTimeout(timeoutMs);
    const guard = await waitFor(target, () => native.acquire(limitMs), { signal, timeoutMs: limitMs });
    return new Lease(guard, this.name, target.stores, signal);
  }

  /** @internal */
  protected async runWork<T>(lease: Lease, work: (guard: Guard) => T | PromiseLike<T>): Promise<T> {
    return await runAsHolder(this.#parts.target, lease, () => finishUnderLock(work(guardOf(lease))));
  }
}

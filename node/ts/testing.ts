// The public API of `leaselock/testing`.

/// <reference lib="esnext.disposable" preserve="true" />
/// <reference types="node" preserve="true" />

import { checkBoolean, checkDuration, checkName, checkOptions } from "./arguments.js";
import { call } from "./call.js";
import { callAddon } from "./errors.js";
import type { OwnedGuard } from "./guard.js";
import { type NativeFakeStore, type NativeStore, native } from "./native.js";
import { Store } from "./store.js";
import { refreshAll } from "./unreleased.js";

/** The options of a `FakeStore`. */
export interface FakeStoreOptions {
  /**
   * By default the clock jumps ahead while your code waits for something that the test has ruled out: with a timeout for
   * a lock of the other process, or for the store during an outage. Pass false if the test has to act during such a wait.
   */
  skipWaits?: boolean | undefined;
}

/** A test may keep only the store. Its clock would stop jumping if the garbage collector took the rest. */
const fakeOf = new WeakMap<NativeStore, NativeFakeStore>();

/**
 * A new, empty in-memory store, with which a test can cause rare situations: a busy lock, a lost lease, an outage.
 * Only the storage and the clock are fake. Jest and Vitest fake timers do not affect that clock: use `advance`.
 *
 * ```ts
 * await using fake = new FakeStore();
 * const guard = await fake.store.lock("reports").acquire();
 * await fake.loseLease("reports");
 * assert(guard.signal.aborted);
 * ```
 */
export class FakeStore implements AsyncDisposable {
  /** The store to give to the code under test. */
  readonly store: Store;
  /** The same locks, as another process sees them. Use it to hold or take over any kind of lock. It has no outages. */
  readonly otherProcess: Store;
  readonly #native: NativeFakeStore;

  /** Creates a store that shares nothing with others. */
  constructor(options?: FakeStoreOptions) {
    const { skipWaits = true } = checkOptions(options, { skipWaits: checkBoolean }, "FakeStore");
    this.#native = callAddon(() => new native.FakeStore(skipWaits));

    const store = this.#native.store();
    fakeOf.set(store, this.#native);
    this.store = new Store(store);
    this.otherProcess = new Store(this.#native.otherProcess());
  }

  /**
   * Lets the other process hold the plain lock or the key `name`, until you release the returned guard.
   *
   * @throws {BusyError} The lock is already held.
   */
  async makeBusy(name: string): Promise<OwnedGuard> {
    const lock = this.otherProcess.lock(name, { owner: "another process" });
    // A wait that was just aborted may still be undoing its write.
    await this.advance(0);
    return await lock.acquire({ timeoutMs: 0 });
  }

  /**
   * Takes a lock, or the key of a running `once`, away from your code. Afterwards the lock is free, and the guard's signal
   * has aborted with a `LostError` whose reason is "broken". During an outage your code cannot learn of that, just as in
   * production, until a renewal gets through or its lease expires.
   *
   * @throws {LeaselockError} With the code "NotHeld" if your code holds no such lock, so that a mistyped name fails.
   */
  async loseLease(name: string): Promise<void> {
    checkName(name, "the name of loseLease()");
    await call(() => this.#native.loseLease(name));
    refreshAll();
  }

  /**
   * Makes every request of `store` fail, until `endOutage`. This alone ends no lease. As you `advance` the time, a
   * lease is at risk after half of its TTL, and lost after nine tenths.
   */
  startOutage(): void {
    this.#native.startOutage();
  }

  /** Lets requests succeed again. A lease that is at risk recovers at its next renewal, so `advance` by a few seconds. */
  endOutage(): void {
    this.#native.endOutage();
  }

  /**
   * Lets time pass for the store, without waiting for it. On the way, leases are renewed or expire, waiters poll, and
   * results of `once` reach the end of their retention. `Date.now()` and your timers are not affected.
   *
   * While a lock is held, each skipped second takes a little work, so release your locks before you skip days.
   */
  async advance(ms: number): Promise<void> {
    checkDuration(ms, "the time of advance()");
    await call(() => this.#native.advance(ms));
    refreshAll();
  }

  /** Releases all locks and ends all waits. The store is unusable afterwards. */
  async close(): Promise<void> {
    this.endOutage();
    await this.store.shutdown();
    await this.otherProcess.shutdown();
  }

  /** The same as `close`, for `await using`. */
  async [Symbol.asyncDispose](): Promise<void> {
    await this.close();
  }
}

// The public API of `leaselock/testing`.

/// <reference lib="esnext.disposable" preserve="true" />
/// <reference types="node" preserve="true" />

import { checkBoolean, checkDuration, checkName, checkOptions, checkTime } from "./arguments.js";
import { call } from "./call.js";
import { callAddon } from "./errors.js";
import type { OwnedGuard } from "./guard.js";
import { type NativeFakeStore, type NativeStore, native } from "./native.js";
import { Store } from "./store.js";
import { refreshAll } from "./unreleased.js";

/** Options for `FakeStore`. */
export interface FakeStoreOptions {
  /**
   * Whether to skip waits that the test has made hopeless. Defaults to true.
   *
   * The clock jumps ahead while your code waits with a timeout for a lock that `otherProcess` holds, or waits for the
   * store during an outage. Pass false if the test needs to act during such a wait. All other waits take real time
   * unless you call `advance`.
   */
  skipWaits?: boolean | undefined;
  /** The time at which the clock starts, so that a scheduled job's periods don't depend on today. Defaults to now. */
  start?: Date | number | undefined;
}

const OTHER_OWNER = "another process";

/**
 * Keeps each fake alive as long as its store. A test may hold only the store, and the clock would stop jumping if the
 * fake were garbage-collected.
 */
const fakeOf = new WeakMap<NativeStore, NativeFakeStore>();

/**
 * A new, empty in-memory store that lets tests simulate rare situations: a busy lock, a lost lease or an outage.
 *
 * Only the storage and the clock are fake. Jest and Vitest fake timers don't affect this clock, so use `advance`.
 * The clock also runs at normal speed, so if you assert that something has *not* happened yet, leave a few seconds of
 * margin for slow machines.
 *
 * ```ts
 * await using fake = new FakeStore();
 * const guard = await fake.store.lock("reports").acquire();
 * await fake.loseLease("reports");
 * assert(guard.signal.aborted);
 * ```
 */
export class FakeStore implements AsyncDisposable {
  /** The store to pass to the code under test. */
  readonly store: Store;
  /**
   * A second `Store` on the same locks, which simulates another process. Use it to hold or take over any kind of lock.
   * Outages don't affect it.
   */
  readonly otherProcess: Store;
  readonly #native: NativeFakeStore;

  /** Creates a fake store that shares no state with any other. */
  constructor(options?: FakeStoreOptions) {
    const { skipWaits = true, start } = checkOptions(
      options,
      { skipWaits: checkBoolean, start: checkTime },
      "FakeStore",
    );
    this.#native = callAddon(() => new native.FakeStore(skipWaits, start));

    const store = this.#native.store();
    fakeOf.set(store, this.#native);
    this.store = new Store(store);
    this.otherProcess = new Store(this.#native.otherProcess());
  }

  /**
   * Makes `otherProcess` hold the plain lock or key `name` until you release the returned guard.
   *
   * @throws {BusyError} The lock is already held.
   */
  async makeBusy(name: string): Promise<OwnedGuard> {
    const lock = this.otherProcess.lock(name, { owner: OTHER_OWNER });
    // A wait that was just aborted may still be undoing its write, so let it finish.
    await this.advance(0);
    return await lock.acquire({ timeoutMs: 0 });
  }

  /**
   * Takes a lock, or the key of a running `once`, away from your code.
   *
   * Afterwards, the lock is free, and the guard's signal has aborted with a `LostError` whose reason is "broken".
   * During an outage, just as in production, your code can't learn of the loss until a renewal gets through or the
   * lease expires.
   *
   * @throws {LeaselockError} With the code "NotHeld" if your code holds no such lock, so that a test with a mistyped
   * name fails.
   */
  async loseLease(name: string): Promise<void> {
    checkName(name, "the name of loseLease()");
    await call(() => this.#native.loseLease(name));
    refreshAll();
  }

  /**
   * Gives a plain lock, an election or a key from your code to `otherProcess`, until you release the returned guard.
   *
   * This combines `loseLease` and `makeBusy`, but your code can't acquire the lock in between.
   *
   * @throws {LeaselockError} With the code "NotHeld" if your code holds no such lock.
   */
  async takeOver(name: string): Promise<OwnedGuard> {
    checkName(name, "the name of takeOver()");
    const holder = await call(() => this.#native.takeOver(name));
    refreshAll();
    return await this.otherProcess.lock(name, { owner: OTHER_OWNER }).resume(holder);
  }

  /**
   * Makes every request from `store` fail until you call `endOutage`.
   *
   * This doesn't end any lease by itself. As you `advance` the clock, a lease becomes at risk after half its TTL, and
   * is lost after nine tenths.
   */
  startOutage(): void {
    this.#native.startOutage();
  }

  /** Lets requests succeed again. An at-risk lease recovers at its next renewal, so `advance` by a few seconds. */
  endOutage(): void {
    this.#native.endOutage();
  }

  /**
   * Advances the store's clock by `ms` without waiting in real time.
   *
   * Along the way, leases are renewed or expire, waiters poll, and `once` results reach the end of their retention.
   * `Date.now()` and your timers aren't affected.
   *
   * While a lock is held, each skipped second takes a little processing, so release your locks before skipping days.
   */
  async advance(ms: number): Promise<void> {
    checkDuration(ms, "the time of advance()");
    await call(() => this.#native.advance(ms));
    refreshAll();
  }

  /**
   * Ends any outage, and calls `shutdown` on `store` and `otherProcess`. Neither can be used afterwards.
   *
   * Running work and unreleased guards keep their locks and keys, and this call doesn't wait for them.
   */
  async close(): Promise<void> {
    this.endOutage();
    await this.store.shutdown();
    await this.otherProcess.shutdown();
  }

  /** Calls `close`. Used by `await using`. */
  async [Symbol.asyncDispose](): Promise<void> {
    await this.close();
  }
}

// A pool of permits, for a service that is too busy for a semaphore. Each permit is a plain lock.
//
//     const pool = new Pool(Array.from({ length: 64 }, (_, number) => store.lock(`backend/${number}`)));
//
//     await pool.run(({ name, signal }) => callBackend(name, { signal }), { timeoutMs: 100 });
//
// Create one pool per process, and share it between calls. Every process must use the same names.
//
// A call tries at least three permits, unless the store fails. After that, the timeout works like a lock's: once it has
// passed, no new try starts, but a try in flight finishes. A short timeout leaves time for only a few tries, so a call
// can be refused while some permits are free.
import { setTimeout } from "node:timers/promises";

import { BusyError, UnavailableError } from "leaselock";

/** @import { CallOptions, Guard, Lock } from "leaselock" */

/** The timeout of one try. With 0, a try would keep retrying a failing store, whatever the pool's timeout. */
const ONE_TRY_MS = 1;
/** How many permits to try before the timeout counts. One busy permit can use up a short timeout. */
const MIN_TRIES = 3;
/** The average delay between rounds. Each round of a full pool reads every permit's record. */
const PAUSE_MS = 500;

export class Pool {
  #locks;
  /** @type {Set<Lock>} The permits that this process has released and not tried since, latest last. */
  #released = new Set();

  /** @param {Iterable<Lock>} locks */
  constructor(locks) {
    this.#locks = [...locks];
    if (this.#locks.length === 0) throw new RangeError("a pool needs at least one lock");
  }

  /**
   * Runs `work` under any free permit, as `Lock.run` does.
   *
   * After `timeoutMs`, rejects with the last try's error: a `BusyError` if that permit was busy, or an
   * `UnavailableError`. The timeout is required, because a full pool can starve a caller.
   *
   * @template T
   * @param {(guard: Guard) => T | PromiseLike<T>} work
   * @param {CallOptions & { timeoutMs: number }} options
   * @returns {Promise<T>}
   */
  async run(work, options) {
    if (typeof options?.timeoutMs !== "number" || !(options.timeoutMs >= 0)) {
      throw new RangeError("a pool needs a timeoutMs of 0 or more, as in pool.run(work, { timeoutMs: 100 })");
    }
    const { timeoutMs, signal } = options;
    const deadline = performance.now() + timeoutMs;
    let tries = 0;
    let hasStarted = false;
    /** @param {Guard} guard */
    const start = (guard) => {
      hasStarted = true;
      return work(guard);
    };

    for (;;) {
      for (const lock of this.#order()) {
        this.#released.delete(lock);
        try {
          return await lock.run(start, { timeoutMs: ONE_TRY_MS, signal });
        } catch (error) {
          // The work can throw these errors too, and must not run twice.
          const isRefusal = !hasStarted && (error instanceof BusyError || error instanceof UnavailableError);
          if (!isRefusal) throw error;

          tries += 1;
          // A failing store gets no extra tries, because each can take seconds.
          const owesATry = error instanceof BusyError && tries < Math.min(MIN_TRIES, this.#locks.length);
          if (!owesATry && performance.now() >= deadline) throw error;
        } finally {
          if (hasStarted) this.#released.add(lock);
        }
      }
      // Jitter keeps waiters from retrying in lockstep.
      const pauseMs = Math.min(PAUSE_MS * (0.5 + Math.random()), deadline - performance.now());
      await setTimeout(Math.max(0, pauseMs), undefined, { signal }).catch(() => signal?.throwIfAborted());
    }
  }

  /**
   * Returns our last permit, then the others in random order.
   *
   * The last permit is probably still free, and acquiring it again needs no read. A try takes it out of `#released`, so
   * a concurrent call starts with the one before it.
   */
  #order() {
    const last = [...this.#released].at(-1);
    const ranked = this.#locks.map((lock) => ({ lock, rank: lock === last ? -1 : Math.random() }));
    return ranked.sort((a, b) => a.rank - b.rank).map(({ lock }) => lock);
  }
}

// Leader election: the holder of a lock leads.

import { checkOptions, checkSignal } from "./arguments.js";
import { call } from "./call.js";
import { callAddon } from "./errors.js";
import type { Guard } from "./guard.js";
import { fromJson, type Owner } from "./info.js";
import type { Lease } from "./lease.js";
import { Lock, type LockParts } from "./lock.js";
import type { NativeElection } from "./native.js";
import { CALL_OPTIONS, type CallOptions } from "./options.js";
import { checkWork } from "./work.js";

/** The leader of an election, as the store shows it. */
export interface Leader {
  /** Its fencing token, which is larger than that of every earlier leader. */
  term: number;
  /** The id of its acquisition. */
  id: string;
  /** Who it is. */
  owner: Owner;
  /** Its `payload` option, such as its address, or null. */
  payload: unknown;
  /** The time of its election, by its own clock. */
  since: Date;
}

/**
 * Leader election among several processes. Created by `Store.election`. It is a lock whose holder leads, and
 * `guard.token` is the number of the leader's term.
 *
 * Unlike other locks, it keeps the process alive while it is held, because a leader often just waits. And a candidate
 * without a timeout waits through outages of any length, once the store has responded to it.
 */
export class Election extends Lock {
  readonly #native: NativeElection;

  /** @internal */
  constructor(parts: LockParts, election: NativeElection) {
    super(parts);
    this.#native = election;
  }

  /**
   * Waits until this process is elected, and runs `work` as the leader. When the work ends, it resigns, and passes the
   * result or the error on. If the leadership is lost instead, it waits for the work to stop, discards its outcome,
   * campaigns again and restarts `work`.
   *
   * ```ts
   * await store.election("reminders").lead(async ({ signal }) => {
   *   while (!signal.aborted) await sendNextReminder({ signal });
   * }, { signal: shutdown.signal });
   * ```
   *
   * To shut down, abort `signal`. A candidate then rejects with its reason. A leader's `guard.signal` aborts, and it
   * keeps the leadership until its work has ended.
   *
   * @throws {BusyError} The timeout elapsed in one of the campaigns.
   * @throws {LostError} The leadership was lost during a shutdown.
   */
  async lead<T>(work: (guard: Guard) => T | PromiseLike<T>, options?: CallOptions): Promise<T> {
    checkWork(work, "the work of lead()");
    const checked = checkOptions(options, CALL_OPTIONS, "lead()");

    for (;;) {
      const lease = await this.acquireLease(checked);
      let hasEndedAsLeader = false;
      try {
        const result = await lease.perform(async () => {
          try {
            return await this.runWork(lease, work);
          } finally {
            hasEndedAsLeader = lease.isHeld;
          }
        });
        if (hasEndedAsLeader) {
          // The work is done, so its result matters more than a failed resignation. The lease then expires.
          await lease.release().catch(() => {});
          return result;
        }
        await lease.release();
      } catch (error) {
        if (hasEndedAsLeader || checked.signal?.aborted) throw error;
      }
    }
  }

  /** Reads the current leader from the store, or null if none. A crashed leader shows until its lease expires. */
  async leader(): Promise<Leader | null> {
    return fromJson(await call(() => this.#native.leader()));
  }

  /**
   * Yields the current leader, and then each change of term or payload. It polls at intervals of up to 3 s, so it can
   * miss a shorter term. It ends when the store is shut down, and an abort of `signal` ends it with the signal's
   * reason.
   *
   * ```ts
   * for await (const leader of election.observe({ signal })) console.log(leader?.payload);
   * ```
   *
   * @throws {UnavailableError} The store has not responded for 30 s, so the leader is unknown. Call it again to continue.
   */
  async *observe(options?: Pick<CallOptions, "signal">): AsyncGenerator<Leader | null, void, undefined> {
    const { signal } = checkOptions(options, { signal: checkSignal }, "observe()");
    if (signal?.aborted) throw signal.reason;

    const observer = callAddon(() => this.#native.observe());
    try {
      for (;;) {
        const change = await call(() => observer.change(), { signal });
        if (change === null) return;
        yield fromJson<Leader | null>(change);
      }
    } finally {
      observer.close();
    }
  }

  /** @internal */
  protected override async acquireLease(options: CallOptions): Promise<Lease> {
    const lease = await super.acquireLease(options);
    lease.keepProcessAlive();
    return lease;
  }
}

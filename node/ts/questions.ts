// Notices when a guard tells a run's work to stop: the run's own guard, or one that was acquired before the run began.
//
// Such work may return early, so it must not be recorded as done. But work that completes a payment despite an abort
// must be recorded, or the payment is repeated. So only the work's own question counts: not one from a listener, from
// code outside the work, from the runtime or from leaselock itself.

import { AsyncLocalStorage } from "node:async_hooks";
import type { Lease } from "./lease.js";

/** The runs whose work the current code is part of. */
const enclosing = new AsyncLocalStorage<readonly Questions[]>();

/** The questions that one run's work asks guards. */
export class Questions {
  readonly #lease: Lease;
  readonly #countsSignal: boolean;
  #wasToldToStop = false;
  #stoppedByEnclosing: Lease | undefined;
  #hasEnded = false;

  /**
   * `countsSignal` says whether reading the signal is a question. HTTP clients read it too, and we can't tell them from
   * the work.
   */
  constructor(lease: Lease, countsSignal: boolean) {
    this.#lease = lease;
    this.#countsSignal = countsSignal;
  }

  get wasToldToStop(): boolean {
    return this.#wasToldToStop;
  }

  /** The first lease other than the run's own that told the work to stop. */
  get stoppedByEnclosing(): Lease | undefined {
    return this.#stoppedByEnclosing;
  }

  /** Calls `work`, whose questions then count. */
  async runAsWork<T>(work: () => Promise<T>): Promise<T> {
    try {
      return await enclosing.run([...Questions.#ofCurrentWork(), this], work);
    } finally {
      this.#hasEnded = true;
    }
  }

  /** Leaves out ended runs. A timer inherits the context of the work that set it, and may start the next run. */
  static #ofCurrentWork(): Questions[] {
    return enclosing.getStore()?.filter((questions) => !questions.#hasEnded) ?? [];
  }

  /** Called when `isHeld` or `check` of the guard of `lease` tells the current code to stop. */
  static onGuardSaidStop(lease: Lease): void {
    for (const questions of Questions.#ofCurrentWork()) questions.#note(lease);
  }

  /** Called when `accessor`, a member of the signal of `lease`, tells the current code to stop. */
  static onSignalSaidStop(lease: Lease, accessor: () => unknown): void {
    for (const questions of Questions.#ofCurrentWork()) {
      if (questions.#countsSignal && !isCalledByRuntime(accessor)) questions.#note(lease);
    }
  }

  #note(lease: Lease): void {
    // The work can finish without a lock that it acquired itself, or that the program has given up.
    if (lease.order > this.#lease.order || lease.isEndedByProgram) return;
    this.#wasToldToStop = true;
    if (lease !== this.#lease) this.#stoppedByEnclosing ??= lease;
  }
}

/** Calls `action`. Neither its questions nor those of the listeners that it triggers count as any work's. */
export function runOutsideWork<T>(action: () => T): T {
  // Don't enable the storage in a program that only uses locks.
  return enclosing.getStore() ? enclosing.run([], action) : action();
}

/** Reads `aborted` for leaselock itself. Use this for any signal from the user, which may be a guard's. */
export function isAborted(signal: AbortSignal | undefined): boolean {
  return signal !== undefined && runOutsideWork(() => signal.aborted);
}

/** Returns whether the running function `accessor` was called by a built-in module, as in `fetch` or a timer. */
function isCalledByRuntime(accessor: () => unknown): boolean {
  const trace: { stack?: unknown } = {};
  // The program may have turned stack traces off. Unlike an assignment, `Reflect.set` tolerates a frozen `Error`.
  const { stackTraceLimit } = Error;
  Reflect.set(Error, "stackTraceLimit", 1);
  Error.captureStackTrace(trace, accessor);
  Reflect.set(Error, "stackTraceLimit", stackTraceLimit);
  const caller = String(trace.stack).split("\n")[1] ?? "";
  return /(at |\()node:/.test(caller);
}

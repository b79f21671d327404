// Wraps the addon's async operations in promises. See src/call.rs for why the JavaScript thread polls them.

import { addAbortListener } from "node:events";
import { callAddon } from "./errors.js";
import { collectEventsIfWanted, publishEvents } from "./events.js";
import { type NativeCall, native } from "./native.js";
import { emitWarnings, listenForWarnings } from "./warnings.js";

interface WaitOptions {
  /** Aborting this signal drops the operation, and the call rejects with the signal's reason. */
  signal?: AbortSignal | undefined;
  /** If true, the pending operation doesn't keep the process alive. */
  isWeak?: boolean;
}

/**
 * Starts an operation synchronously, then waits for its result.
 *
 * Write `return await call(…)`, because an error's stack trace only includes callers that are suspended in an `await`.
 */
export async function call<T>(start: () => NativeCall<T>, { signal, isWeak }: WaitOptions = {}): Promise<T> {
  if (signal?.aborted) throw signal.reason;
  collectEventsIfWanted();
  const operation = callAddon(start);

  let wake = () => {};
  const listener = () => wake();
  const stopListening = onAbort(signal, listener);
  try {
    callAddon(() => (isWeak ? operation.listenWeakly(listener) : operation.listen(listener)));

    let isCancelled = false;
    for (;;) {
      if (!isCancelled && signal?.aborted) {
        isCancelled = true;
        callAddon(() => operation.cancel());
      }
      const ready = callAddon(() => operation.poll());
      if (ready && isCancelled) throw signal?.reason;
      if (ready) return ready[0];

      const woken = Promise.withResolvers<void>();
      wake = woken.resolve;
      // Publish `waiting` now. Set `wake` first, because a subscriber may abort the signal.
      publishEvents();
      await woken.promise;
      // Register only after the first `await`, or Jest would report the listener as an open handle.
      listenForWarnings();
    }
  } finally {
    stopListening();
    operation.close();
    publishEvents();
    // Node.js prints warnings on the next tick. Wait for that, or the caller might exit first.
    if (emitWarnings()) await call(() => native.yieldNow());
  }
}

/** The listeners registered through `onAbort`, by signal. */
const listenersOf = new WeakMap<AbortSignal, Set<() => void>>();

function notifyListeners(this: AbortSignal): void {
  for (const listener of listenersOf.get(this) ?? []) listener();
}

/**
 * Calls `listener` when `signal` aborts, and returns a function that unsubscribes. Does nothing if the signal has
 * already aborted.
 *
 * A server may pass the same signal to all its calls, and Node.js warns if a signal has more than ten listeners. We
 * therefore add a single real listener per signal.
 */
export function onAbort(signal: AbortSignal | undefined, listener: () => void): () => void {
  if (!signal || signal.aborted) return () => {};

  const listeners = listenersOf.getOrInsertComputed(signal, () => new Set());
  // Unlike `addEventListener`, this also works if an earlier listener calls `stopImmediatePropagation`.
  if (listeners.size === 0) addAbortListener(signal, notifyListeners);
  listeners.add(listener);

  return () => {
    if (listeners.delete(listener) && listeners.size === 0) signal.removeEventListener("abort", notifyListeners);
  };
}

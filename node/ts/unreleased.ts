// Tracks the leases that the program hasn't ended yet.
//
// Keeping them in a set protects them from garbage collection. V8 can collect a guard that's still in scope as soon as
// no later line uses it, which would release the lock in the middle of the work.
//
// When the thread exits, the addon releases these leases as "interrupted" (src/thread.rs). That's correct unless the
// program ran to completion without an error, which we can only detect from `process` events.

import { setTimeout } from "node:timers";

export interface Unreleased {
  /** Called at exit if the event loop has emptied and the exit code is 0. */
  onOrderlyExit(): void;
  /** Aborts the signal if the lease has ended. */
  refresh(): void;
}

const unreleased = new Set<Unreleased>();

/**
 * Set by `beforeExit`. We can't rely on `exit` alone: unlike `beforeExit`, it also fires after `process.exit(0)`, which
 * may cut work short.
 */
let isLoopEmpty = false;

function onBeforeExit(): void {
  isLoopEmpty = true;
  // This timer only fires if another listener gives the event loop more work. Don't use `setImmediate`: Bun would wake
  // up for it even after `unref`, emit `beforeExit` again, and never exit.
  setTimeout(() => {
    isLoopEmpty = false;
  }).unref();
}

function onExit(code: number): void {
  if (code !== 0 || !isLoopEmpty) return;
  for (const lease of unreleased) lease.onOrderlyExit();
}

export function track(lease: Unreleased): void {
  // Listen only while there are leases. A test runner loads many copies of the package, and permanent listeners would
  // pile up.
  if (unreleased.size === 0) process.on("beforeExit", onBeforeExit).on("exit", onExit);
  unreleased.add(lease);
}

/** Aborts the signals of ended leases now, so that tests can rely on it. Otherwise they abort a moment later. */
export function refreshAll(): void {
  for (const lease of unreleased) lease.refresh();
}

export function untrack(lease: Unreleased): void {
  if (unreleased.delete(lease) && unreleased.size === 0) process.off("beforeExit", onBeforeExit).off("exit", onExit);
}

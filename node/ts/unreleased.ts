// The leases that the program has not ended.
//
// This set keeps them from the garbage collector. V8 collects a guard that is still in scope as soon as no later line
// uses it, and its lock would be released in the middle of the work.
//
// At the end of the thread, the addon releases them as "interrupted" (src/thread.rs). That is wrong only if the program
// has run to its end without an error, which just the events of `process` can tell.

import { setTimeout } from "node:timers";

export interface Unreleased {
  /** Called if the event loop has run empty, and the exit code is 0. */
  onOrderlyExit(): void;
  /** Aborts the signal if the lease has ended. */
  refresh(): void;
}

const unreleased = new Set<Unreleased>();

/** `exit` also comes after `process.exit(0)`, which may cut work short. `beforeExit` does not. */
let isLoopEmpty = false;

function onBeforeExit(): void {
  isLoopEmpty = true;
  // This runs only if another listener gives the loop more to do. Bun would wake up for a `setImmediate` even after
  // `unref`, emit `beforeExit` again, and never end.
  setTimeout(() => {
    isLoopEmpty = false;
  }).unref();
}

function onExit(code: number): void {
  if (code !== 0 || !isLoopEmpty) return;
  for (const lease of unreleased) lease.onOrderlyExit();
}

export function keep(lease: Unreleased): void {
  // A test runner loads many copies of the package, whose listeners would add up if they stayed.
  if (unreleased.size === 0) process.on("beforeExit", onBeforeExit).on("exit", onExit);
  unreleased.add(lease);
}

/** Lets a test rely on it that signals have aborted. Otherwise a lease hears of its end a moment later. */
export function refreshAll(): void {
  for (const lease of unreleased) lease.refresh();
}

export function forget(lease: Unreleased): void {
  if (unreleased.delete(lease) && unreleased.size === 0) process.off("beforeExit", onBeforeExit).off("exit", onExit);
}

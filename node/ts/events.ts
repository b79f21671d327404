// Publishes each lock's events to `node:diagnostics_channel`. They're collected in src/warnings.rs.

import { AsyncResource } from "node:async_hooks";
import { channel } from "node:diagnostics_channel";
import { fromJson } from "./info.js";
import { native } from "./native.js";

/**
 * A message on one of the diagnostics channels `leaselock:waiting`, `leaselock:acquired`, `leaselock:released` and
 * `leaselock:lost`.
 *
 * Subscribe before you acquire the lock. A thread gets only the events of its own locks.
 */
export type LockEvent =
  | { event: "waiting"; lock: string; holder?: string }
  | { event: "acquired"; lock: string; token: number; waitedMs: number }
  | { event: "released"; lock: string; token: number; heldMs: number; detached?: true }
  | { event: "lost"; lock: string; token: number; heldMs: number; reason: string; cause: string };

const waiting = channel("leaselock:waiting");
const acquired = channel("leaselock:acquired");
const released = channel("leaselock:released");
const lost = channel("leaselock:lost");
const channels = { waiting, acquired, released, lost };

/** Any call may publish any lock's events, so listeners must not see that call's `AsyncLocalStorage`. */
const contextAtLoad = new AsyncResource("leaselock");
// Otherwise Jest would report it as an open handle. It still keeps its context.
contextAtLoad.emitDestroy();

let isCollecting = false;

/** @internal Makes the addon collect events from now on, if any channel has a subscriber. */
export function collectEventsIfWanted(): void {
  if (isCollecting) return;
  isCollecting = waiting.hasSubscribers || acquired.hasSubscribers || released.hasSubscribers || lost.hasSubscribers;
  if (isCollecting) native.collectEvents();
}

/** @internal Publishes the events collected since the last call. */
export function publishEvents(): void {
  if (!isCollecting) return;
  for (const json of native.takeEvents()) {
    const message = fromJson<LockEvent>(json);
    contextAtLoad.runInAsyncScope(() => channels[message.event].publish(message));
  }
}

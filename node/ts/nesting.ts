// Finds a call that asks for a name inside the work that holds it.
//
// If the work awaits that call, each waits for the other. The lease is renewed in the background, so not even a TTL
// would end that. An `AsyncLocalStorage` shows which work has started the current code, but nothing shows reliably
// whether that work also awaits it. An error is better than a wait that may never end, so we assume that it does,
// unless the call has a timeout. That is the way out for an unrelated call, to which a work queue has passed the context.

import { AsyncLocalStorage } from "node:async_hooks";
import { call, onAbort } from "./call.js";
import { BusyError, LeaselockError } from "./errors.js";
import type { Lease } from "./lease.js";
import type { NativeCall, NativeStore } from "./native.js";

/** What a call asks for, and then holds. */
export interface Target {
  /** An election is "plain", and so are the locks of `lockAll` and of a quorum. */
  kind: "plain" | "key" | "reader" | "writer" | "permits";
  names: ReadonlySet<string>;
  /** How many it takes of a semaphore. The default is one. */
  permits?: number | undefined;
  /** Several are a quorum. */
  stores: readonly NativeStore[];
}

/**
 * The kinds that may have to wait for a holder of each kind. The library refuses all other pairs as "WrongKind".
 *
 * A reader would fit beside a reader. But it queues behind any writer that has arrived meanwhile, and that writer waits
 * for the first reader. We refuse it even without a writer, so that the mistake shows in the first test.
 */
const EXCLUDES: Record<Target["kind"], readonly Target["kind"][]> = {
  plain: ["plain", "key"],
  key: ["plain", "key"],
  reader: ["reader", "writer"],
  writer: ["reader", "writer"],
  permits: ["permits"],
};

/** Work that runs under a lease. */
interface Holder {
  target: Target;
  lease: Lease;
  isWorking: boolean;
}

/** The holders whose work has started the current code. */
const enclosing = new AsyncLocalStorage<readonly Holder[]>();

/** A timer inherits the context of the work that has set it, and can outlive that work. */
function enclosingHolders(): Holder[] {
  return enclosing.getStore()?.filter((holder) => holder.isWorking) ?? [];
}

/** Runs `work`, and lets the calls that it makes know that it holds `target`. */
export async function runAsHolder<T>(target: Target, lease: Lease, work: () => Promise<T>): Promise<T> {
  const holder = { target, lease, isWorking: true };
  try {
    return await enclosing.run([...enclosingHolders(), holder], work);
  } finally {
    holder.isWorking = false;
  }
}

const IF_UNRELATED = "if the work does not await it, as when a work queue has started it in the work's async context";

/** What can end a wait early. */
interface Wait {
  signal: AbortSignal | undefined;
  timeoutMs?: number | undefined;
  /** Whether the user's call has the option `timeoutMs`, so that a hint may suggest it. */
  acceptsTimeout?: boolean;
}

/** As `call`, for an operation that waits for `target`. It fails with the code "Deadlock" if that might never end. */
export async function waitFor<T>(
  target: Target,
  start: () => NativeCall<T>,
  { signal, timeoutMs, acceptsTimeout = true }: Wait,
): Promise<T> {
  const holders = enclosingHolders();
  const name = blockedName(target, holders);
  if (name === undefined) return await call(start, { signal });

  if (timeoutMs === undefined) {
    const remedy = acceptsTimeout
      ? `give the call a finite timeoutMs ${IF_UNRELATED}`
      : "make the call after the work has ended";
    const passOn =
      "remove one of the two calls and pass the guard on, since a lock and a key with the same name are one";
    throw deadlock(name, `${passOn}; or ${remedy}`);
  }

  const ownAttempt = holders.find(
    (holder) => target.kind === "key" && holder.target.kind === "key" && blockedName(target, [holder]) !== undefined,
  );
  if (ownAttempt === undefined) return await call(start, { signal });
  const refusal = deadlock(name, `remove one of the two calls; or raise timeoutMs ${IF_UNRELATED}`);
  return await waitForOwnKey(start, signal, ownAttempt, refusal);
}

/** Waits for the key of the enclosing `attempt`, and throws `refusal` if its work seems to be waiting for this call. */
async function waitForOwnKey<T>(
  start: () => NativeCall<T>,
  signal: AbortSignal | undefined,
  attempt: Holder,
  refusal: LeaselockError,
): Promise<T> {
  if (signal?.aborted) throw signal.reason;
  const waiting = new AbortController();
  const stopListening = onAbort(signal, () => waiting.abort(signal?.reason));

  // Once the work has lost its lease, this call would take the key over, and run the same work, which calls again.
  const refuseIfWorking = () => {
    if (attempt.isWorking) waiting.abort(refusal);
  };
  call(() => attempt.lease.native.ended(), { signal: waiting.signal, isWeak: true }).then(
    refuseIfWorking,
    refuseIfWorking,
  );

  try {
    return await call(start, { signal: waiting.signal });
  } catch (error) {
    // Programs skip a busy key, because somebody else is doing its work. If the work has really called its own key,
    // it would then return without having done anything, and be recorded as done.
    throw error instanceof BusyError && attempt.isWorking ? refusal : error;
  } finally {
    stopListening();
    waiting.abort();
  }
}

/** A name of `target` that nobody can get for as long as these holders work. */
function blockedName(target: Target, holders: readonly Holder[]): string | undefined {
  const rivals = holders.filter((holder) => EXCLUDES[holder.target.kind].includes(target.kind) && holder.lease.isHeld);
  for (const name of rivals.flatMap((holder) => [...holder.target.names])) {
    if (!target.names.has(name)) continue;

    const holdersOn = (store: NativeStore) =>
      rivals.filter(({ target: held }) => held.names.has(name) && held.stores.some((it) => it.hasSameRecords(store)));
    const free = target.stores.filter((store) => fitsBeside(target, holdersOn(store)));
    // A single store is a quorum of one.
    const hasMajority = 2 * free.length > target.stores.length;
    if (!hasMajority) return name;
  }
  return undefined;
}

/** Whether `target` can be granted while `rivals` hold its name in the same store. They are listed outermost first. */
function fitsBeside(target: Target, rivals: readonly Holder[]): boolean {
  const latest = rivals.at(-1);
  if (latest === undefined) return true;
  if (target.kind !== "permits") return false;

  let permits = target.permits ?? 1;
  for (const rival of rivals) permits += rival.target.permits ?? 1;
  // After a resize, the limit in the store is no longer the one that the program passes.
  return permits <= latest.lease.native.limit();
}

function deadlock(name: string, hint: string): LeaselockError {
  const message = `the work that holds ${JSON.stringify(name)} asks for that name again, and would wait for itself`;
  return new LeaselockError(`${message} (hint: ${hint})`, "Deadlock");
}

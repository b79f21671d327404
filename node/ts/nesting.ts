// Finds a call that asks for a name inside the work that holds it.
//
// If the work awaits that call, each waits for the other. The lease is renewed in the background, so not even a TTL
// would end that. But the work may also have started a task that it does not await, such as a timer or the listener of
// an event, and that task simply gets its turn when the work has ended.
//
// An `AsyncLocalStorage` shows which work has started the current code. Whether that work also awaits it shows only in
// the stack trace, in which V8 lists the async functions that are suspended on it. We therefore run each work inside a
// function with a unique name, and look for that name.

import { AsyncLocalStorage } from "node:async_hooks";
import { call, onAbort, sleep } from "./call.js";
import { LeaselockError } from "./errors.js";
import type { Lease } from "./lease.js";
import type { NativeCall, NativeStore } from "./native.js";
import { warn } from "./warnings.js";

/** What a call asks for, and then holds. */
export interface Target {
  /** An election is "plain", and so are the locks of `lockAll` and of a quorum. */
  kind: "plain" | "key" | "reader" | "writer" | "permits";
  names: ReadonlySet<string>;
  /** Several are a quorum. */
  stores: readonly NativeStore[];
}

/**
 * The kinds that have to wait for a holder of each kind. Readers and permits may fit beside their own kind, and the
 * library refuses all other pairs as "WrongKind".
 */
const EXCLUDES: Record<Target["kind"], readonly Target["kind"][]> = {
  plain: ["plain", "key"],
  key: ["plain", "key"],
  reader: ["writer"],
  writer: ["reader", "writer"],
  permits: [],
};

/** Work may begin to await a call long after it has made it, so we look again this often. */
const LOOK_EVERY_MS = 100;
/** After this many looks we warn, because a stack trace does not show every way to wait for a promise. */
const LOOKS_BEFORE_WARNING = 10;

/** Work that runs under a lease. */
interface Holder {
  target: Target;
  lease: Lease;
  /** The name of the function that awaits the work. */
  frame: string;
  isWorking: boolean;
}

/** The holders whose work has started the current code. */
const enclosing = new AsyncLocalStorage<readonly Holder[]>();
let holdersSoFar = 0;

/** A timer inherits the context of the work that has set it, and can outlive that work. */
function enclosingHolders(): Holder[] {
  return enclosing.getStore()?.filter((holder) => holder.isWorking) ?? [];
}

/** Runs `work`, and lets the calls that it makes know that it holds `target`. */
export async function runAsHolder<T>(target: Target, lease: Lease, work: () => Promise<T>): Promise<T> {
  holdersSoFar += 1;
  const holder = { target, lease, frame: `leaselockWork${holdersSoFar}`, isWorking: true };
  const awaitWork = Object.defineProperty(async () => await work(), "name", { value: holder.frame });
  try {
    return await enclosing.run([...enclosingHolders(), holder], awaitWork);
  } finally {
    holder.isWorking = false;
  }
}

/** As `call`, for an operation that waits for `target`. It fails with the code "Deadlock" if that could never end. */
export async function waitFor<T>(
  target: Target,
  start: () => NativeCall<T>,
  { signal, timeoutMs }: { signal: AbortSignal | undefined; timeoutMs?: number | undefined },
): Promise<T> {
  // Work that calls its own key is a mistake in any case, because the inner work could never be the one that runs.
  const attempts = enclosingHolders().filter((holder) => holder.target.kind === "key");
  const ownKey = target.kind === "key" ? blockedName(target, attempts) : undefined;
  if (ownKey !== undefined) throw deadlock(ownKey);

  if (timeoutMs !== undefined || blockedName(target, enclosingHolders()) === undefined) {
    return await call(start, { signal });
  }

  // The caller can only await us once we have returned our promise. After a pause, the stack trace shows whether it does.
  await sleep(0, signal);
  const name = blockedName(target, awaitingHolders());
  if (name !== undefined) throw deadlock(name);
  return await waitAndWatch(target, start, signal);
}

/** Waits in a task that the holder of `target` has started, and gives up if that holder begins to await it. */
async function waitAndWatch<T>(target: Target, start: () => NativeCall<T>, signal?: AbortSignal): Promise<T> {
  if (signal?.aborted) throw signal.reason;
  const controller = new AbortController();
  const stopListening = onAbort(signal, () => controller.abort(signal?.reason));
  const waiting = call(start, { signal: controller.signal }).finally(stopListening);
  const ending = new AbortController();
  Promise.allSettled([waiting]).then(() => ending.abort());

  for (let looks = 1; ; looks++) {
    await sleep(LOOK_EVERY_MS, ending.signal).catch(() => {});
    const name = blockedName(target, enclosingHolders());
    if (ending.signal.aborted || name === undefined) return await waiting;

    const awaitedName = blockedName(target, awaitingHolders());
    if (awaitedName !== undefined) {
      controller.abort(deadlock(awaitedName));
    } else if (looks === LOOKS_BEFORE_WARNING) {
      const task = `a task that the holder of ${JSON.stringify(name)} has started waits for that name`;
      warn(`${task}: if the holder waits for that task too, both wait forever`, "LEASELOCK_NESTING");
    }
  }
}

/** A name of `target` that nobody can get for as long as these holders work. */
function blockedName(target: Target, holders: readonly Holder[]): string | undefined {
  const rivals = holders.filter((holder) => EXCLUDES[holder.target.kind].includes(target.kind) && holder.lease.isHeld);
  for (const name of rivals.flatMap((holder) => [...holder.target.names])) {
    if (!target.names.has(name)) continue;

    const heldOn = rivals.filter((holder) => holder.target.names.has(name)).flatMap((holder) => holder.target.stores);
    const free = target.stores.filter((store) => !heldOn.some((held) => held.hasSameRecords(store)));
    // A single store is a quorum of one.
    const hasMajority = 2 * free.length > target.stores.length;
    if (!hasMajority) return name;
  }
  return undefined;
}

/** The enclosing holders whose work awaits the caller, which must have been resumed from an `await` just now. */
function awaitingHolders(): Holder[] {
  const frames = functionsOnStack();
  // If we cannot tell, an error is better than a wait that may never end.
  return enclosingHolders().filter((holder) => frames?.includes(holder.frame) ?? true);
}

/** The names of all functions in the stack trace, or undefined if this runtime does not give us all of them. */
function functionsOnStack(): (string | null)[] | undefined {
  // Bun does not use V8, and leaves most of the async functions out.
  if (process.versions.bun) return undefined;

  // `Reflect.set` does not throw if `Error` is frozen. The stack is then ordinary text.
  const { prepareStackTrace, stackTraceLimit } = Error;
  Reflect.set(Error, "stackTraceLimit", Number.POSITIVE_INFINITY);
  Reflect.set(Error, "prepareStackTrace", (_: Error, sites: NodeJS.CallSite[]) => sites);
  const sites: unknown = new Error().stack;
  Reflect.set(Error, "stackTraceLimit", stackTraceLimit);
  Reflect.set(Error, "prepareStackTrace", prepareStackTrace);

  return Array.isArray(sites) ? sites.map((site: NodeJS.CallSite) => site.getFunctionName()) : undefined;
}

function deadlock(name: string): LeaselockError {
  const message = `the work that holds ${JSON.stringify(name)} asks for that name again, and would wait for itself`;
  const hint = "locks and keys share their names, so use another name for the inner one";
  return new LeaselockError(`${message} (hint: ${hint})`, "Deadlock");
}

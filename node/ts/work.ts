// Determines when the user's work has finished.
//
// For example, `() => files.map(upload)` is missing a `Promise.all`, so it returns while the uploads are still running.
// If we treated that as finished, the uploads would continue without the lock, and `once` would record a success even
// if they failed. So we await whatever can be awaited, and fail the work if it returns anything else that's still in
// progress.

import { isGeneratorFunction, isMap, isPromise, isSet } from "node:util/types";
import { checkFunction } from "./arguments.js";
import { LeaselockError } from "./errors.js";
import { isPlainObject } from "./json.js";
import { describeUnfinished, isPlainFunction, isUnreadWebStream } from "./unfinished.js";

/** Checks that `work` is a function. Rejects generator functions, which return before any of their code has run. */
export function checkWork(work: unknown, what: string): void {
  checkFunction(work, what);
  if (isGeneratorFunction(work)) {
    throw new LeaselockError(`${what} is a generator function, whose code would never run`, "InvalidOptions");
  }
}

/**
 * Waits for work under a lock. If the work returns an array, also waits for the promises in it.
 *
 * This work may return anything, such as a connection with a promise that settles when it closes. So we only await
 * promises in that array, and look no deeper than the result's direct members.
 */
export async function finishUnderLock<T>(work: T | PromiseLike<T>): Promise<T> {
  const result = await work;
  const members = membersOf(result);
  const awaited = Array.isArray(result) ? await settle(members.filter(isPromise)) : [];
  refuseUnfinished([result, ...members, ...awaited]);
  return result;
}

/**
 * Waits for work whose success will be recorded, and for everything awaitable inside its result.
 *
 * `refusesWebStreams` is for work whose result needn't be stored, where nothing else would reveal an unread stream.
 */
export async function finishAttempt<T>(work: T | PromiseLike<T>, refusesWebStreams: boolean): Promise<T> {
  const result = await work;
  // Look only at the result itself, because many objects have methods as their members.
  if (ifReadable(() => isPlainFunction(result))) {
    throw unfinishedError("a function that it has not called: call it in the work, or return nothing");
  }

  // A set, so that the walk terminates on cyclic objects.
  const parts = new Set<unknown>();
  for (let roots: unknown[] = [result]; roots.length > 0;) {
    roots = await settle(collect(roots, parts));
  }
  refuseUnfinished(parts);
  if (refusesWebStreams && [...parts].some((part) => ifReadable(() => isUnreadWebStream(part)))) {
    throw unfinishedError("a ReadableStream that has not been read: read it to its end in the work, or return nothing");
  }
  return result;
}

/** Adds `roots` and everything they contain to `parts`. Returns the newly added thenables. */
function collect(roots: readonly unknown[], parts: Set<unknown>): unknown[] {
  const thenables: unknown[] = [];
  const queue = [...roots];
  // The loop also visits values pushed while it runs.
  for (const value of queue) {
    if (parts.has(value)) continue;
    parts.add(value);

    // Accept any thenable, not just promises, because many database clients only start a query when it's awaited.
    if (ifReadable(() => typeof Object(value).then === "function")) {
      thenables.push(value);
    } else {
      for (const member of membersOf(value)) queue.push(member);
    }
  }
  return thenables;
}

/**
 * Returns the members of an array, Map, Set or plain object. Other classes' fields, such as a client's timers, are
 * their own business.
 */
function membersOf(value: unknown): unknown[] {
  const members = ifReadable(() => {
    if (Array.isArray(value) || isMap(value) || isSet(value)) return [...value.values()];
    if (!isPlainObject(value)) return [];
    // Read through property descriptors to avoid calling the user's getters.
    return Object.values(Object.getOwnPropertyDescriptors(value)).map((member) => member.value);
  });
  return members ?? [];
}

/** Like `Promise.all`, but waits for every part even if one has failed. */
async function settle(parts: readonly unknown[]): Promise<unknown[]> {
  const values: unknown[] = [];
  for (const outcome of await Promise.allSettled(parts)) {
    if (outcome.status === "rejected") throw outcome.reason;
    values.push(outcome.value);
  }
  return values;
}

function refuseUnfinished(parts: Iterable<unknown>): void {
  for (const part of parts) {
    if (typeof part !== "object" || part === null) continue;
    const unfinished = ifReadable(() => describeUnfinished(part));
    if (unfinished) throw unfinishedError(unfinished);
  }
}

function unfinishedError(description: string): LeaselockError {
  return new LeaselockError(`the work returned ${description}`, "InvalidOptions");
}

/**
 * Calls `read`, returning undefined if it throws. A proxy can throw on any access, and that must not make finished work
 * count as failed, or it would run again.
 */
function ifReadable<T>(read: () => T): T | undefined {
  try {
    return read();
  } catch {
    return undefined;
  }
}

// Decides when the program's work has ended.
//
// `() => files.map(upload)` lacks a `Promise.all`, and returns while the uploads are running. If that counted as the end,
// they would go on without the lock, and `once` would record a success even if they fail. So we wait for what can be
// awaited, and fail the work if it returns anything else that is still in progress.

import { isGeneratorFunction, isMap, isPromise, isSet } from "node:util/types";
import { checkFunction } from "./arguments.js";
import { LeaselockError } from "./errors.js";
import { isPlainObject } from "./json.js";
import { describeUnfinished } from "./unfinished.js";

/** Refuses a generator function too, which returns before any of its code has run. */
export function checkWork(work: unknown, what: string): void {
  checkFunction(work, what);
  if (isGeneratorFunction(work)) {
    throw new LeaselockError(`${what} is a generator function, whose code would never run`, "InvalidOptions");
  }
}

/**
 * Waits for the work under a lock, and for the promises in an array that it returns.
 *
 * Such work may return anything, such as a connection with a promise of its end. So we wait for nothing but that array,
 * and look no deeper than at the members of the result.
 */
export async function finishUnderLock<T>(work: T | PromiseLike<T>): Promise<T> {
  const result = await work;
  const members = membersOf(result);
  const awaited = Array.isArray(result) ? await settle(members.filter(isPromise)) : [];
  refuseUnfinished([result, ...members, ...awaited]);
  return result;
}

/** Waits for work whose success is recorded, and for all that can be awaited within its result. */
export async function finishAttempt<T>(work: T | PromiseLike<T>): Promise<T> {
  const result = await work;

  // A set ends the walk through an object that contains itself.
  const parts = new Set<unknown>();
  for (let roots: unknown[] = [result]; roots.length > 0; ) {
    roots = await settle(collect(roots, parts));
  }
  refuseUnfinished(parts);
  return result;
}

/** Adds `roots` and all that they contain to `parts`, and returns the new parts that can be awaited. */
function collect(roots: readonly unknown[], parts: Set<unknown>): unknown[] {
  const thenables: unknown[] = [];
  const queue = [...roots];
  // The loop also visits what is added on the way.
  for (const value of queue) {
    if (parts.has(value)) continue;
    parts.add(value);

    // We look for more than promises, because the queries of many database clients begin only when they are awaited.
    if (ifReadable(() => typeof Object(value).then === "function")) {
      thenables.push(value);
    } else {
      for (const member of membersOf(value)) queue.push(member);
    }
  }
  return thenables;
}

/** What a collection contains. The fields of other classes are their own affair, such as the timers of a client. */
function membersOf(value: unknown): unknown[] {
  const members = ifReadable(() => {
    if (Array.isArray(value) || isMap(value) || isSet(value)) return [...value.values()];
    if (!isPlainObject(value)) return [];
    // Descriptors let us read the members without calling the program's getters.
    return Object.values(Object.getOwnPropertyDescriptors(value)).map((member) => member.value);
  });
  return members ?? [];
}

/** As `Promise.all`, but it waits for all parts even if one has failed. */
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
    if (unfinished) throw new LeaselockError(`the work returned ${unfinished}`, "InvalidOptions");
  }
}

/** A proxy can throw at any access. Work that is done must not count as failed for that, or it would run again. */
function ifReadable<T>(read: () => T): T | undefined {
  try {
    return read();
  } catch {
    return undefined;
  }
}

// Decides when the program's work has ended.
//
// `() => files.map(upload)` lacks a `Promise.all`, and returns while the uploads are running. If that counted as the end,
// they would go on without the lock, and `once` would record a success even if they fail.

import { isGeneratorFunction, isGeneratorObject, isPromise } from "node:util/types";
import { checkFunction } from "./arguments.js";
import { LeaselockError } from "./errors.js";
import { isPlainObject } from "./json.js";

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
 * Such work may return anything, such as a connection with a promise of its end. So we look no further than that array.
 */
export async function finishUnderLock<T>(work: T | PromiseLike<T>): Promise<T> {
  const result = await work;
  await finish(result, Array.isArray(result) ? result.filter(isPromise) : []);
  return result;
}

/** Waits for work whose success is recorded, and for all that can be awaited within its result. */
export async function finishAttempt<T>(work: T | PromiseLike<T>): Promise<T> {
  const result = await work;
  await finish(result, findThenables(result));
  return result;
}

async function finish(result: unknown, parts: readonly unknown[]): Promise<void> {
  if (isGeneratorObject(result)) {
    const message = "the work has returned a generator, whose code has not run yet: run it to its end in the work";
    throw new LeaselockError(message, "InvalidOptions");
  }
  for (const outcome of await Promise.allSettled(parts)) {
    if (outcome.status === "rejected") throw outcome.reason;
  }
}

/** Looks for more than promises, because the queries of many database clients begin only when they are awaited. */
function findThenables(result: unknown): unknown[] {
  const thenables: unknown[] = [];
  // The loop also visits what is added on the way, and a set ends the walk through an object that contains itself.
  const values = new Set([result]);
  for (const value of values) {
    try {
      if (typeof Object(value).then === "function") {
        thenables.push(value);
      } else if (Array.isArray(value) || isPlainObject(value)) {
        // Descriptors let us read the members without calling the program's getters.
        for (const member of Object.values(Object.getOwnPropertyDescriptors<object>(value))) values.add(member.value);
      }
    } catch {
      // A proxy can throw at any access. Work that is done must not count as failed for that, or it would run again.
    }
  }
  return thenables;
}

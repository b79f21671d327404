// Serialises `once` results and fingerprints as JSON.
//
// We can't just use `JSON.stringify`, because it silently changes values that JSON can't represent: a Map becomes {},
// and NaN becomes null. Later callers would get a wrong result, and different requests would share a fingerprint.

import { isDate } from "node:util/types";

/**
 * Resolves to `T` if `T` is plain data: strings, numbers, booleans, null, and arrays and objects of those.
 *
 * This lets the compiler reject a result that wouldn't come back with its type, before the work ever runs. A `Date`
 * would come back as a string, and a `Response` not at all. It can't distinguish a plain object from an `Error`.
 *
 * In a generic wrapper around `once`, constrain `T` to a JSON type. Interfaces don't satisfy such a type, so to accept
 * them too, write:
 *
 * ```ts
 * const idempotent = <T>(key: string, work: () => Promise<T & Plain<T>>) => store.once(key).run<T>(work);
 * ```
 *
 * To accept any result, a wrapper can skip the check with `store.once(key).run<unknown>(work) as Promise<T>`.
 */
export type Plain<T> = unknown extends T
  ? T
  : // biome-ignore lint/suspicious/noConfusingVoidType: work may return nothing.
    T extends Json | void
    ? T
    : T extends ((...args: never[]) => unknown) | bigint | symbol
      ? never
      : // Otherwise the compiler would complain about each method of these classes instead of suggesting a fix.
        T extends Date | ReadonlyMap<unknown, unknown> | ReadonlySet<unknown> | Uint8Array
        ? NotPlain
        : // If `T` is a class with private members, a copy of its public members isn't assignable to `T`.
          { [Key in keyof T]: T[Key] } extends T
          ? PlainMembers<T>
          : NotPlain;

/**
 * Applies `Plain` to each member. Arrays use `X[]`, which the compiler evaluates lazily. It evaluates a mapped array
 * type eagerly, which would never terminate for a recursive type.
 */
type PlainMembers<T> = T extends readonly unknown[]
  ? T & readonly Plain<T[number]>[]
  : { [Key in keyof T]: Plain<T[Key]> };

/** The usual JSON type. Interfaces aren't assignable to it, which is why we need `Plain`. */
export type Json = string | number | boolean | null | readonly Json[] | { readonly [key: string]: Json | undefined };

/**
 * `T`, with `void` and `undefined` replaced by null.
 *
 * The simpler `T extends void ? null : T` wouldn't be assignable to `T` when `T` is a type parameter that extends
 * `Json`.
 */
export type VoidAsNull<T> = { absent: null; present: Exclude<T, void> }[T extends void ? "absent" : "present"];

/** No value has this type. Its property name serves as a hint, because the compiler quotes it in the error. */
type NotPlain = { "is not plain data: convert it, return nothing, or pass encode and decode": never };

/**
 * @internal Thrown for a value that JSON can't represent. The message gives the value's path and kind, but not its
 * content.
 */
export class NotJson extends Error {}

/** Above the Rust core's nesting limit. This also stops the recursion on cyclic objects. */
const MAX_DEPTH = 200;

/** @internal Serialises a result. `undefined` is omitted or becomes null, and an instance is replaced by its data. */
export function resultJson(result: unknown): string {
  return write(result, { name: "result", convert: dataOf }, []);
}

/** @internal Like `resultJson`, but refuses every instance, so that a scheduled job's caller keeps its own value. */
export function scheduledResultJson(result: unknown): string {
  return write(result, { name: "result", convert: (value) => value }, []);
}

/**
 * @internal Serialises a fingerprint. Fingerprints needn't survive a round trip, so this also accepts bigints, objects
 * with `toJSON`, and the fields of class instances.
 */
export function fingerprintJson(request: unknown): string {
  return write(request, { name: "fingerprint", convert: callToJson }, []);
}

interface Purpose {
  name: "result" | "fingerprint";
  /** Returns what to write in place of a value, or of any of its members. */
  convert(value: unknown): unknown;
}

function write(given: unknown, purpose: Purpose, path: (string | number)[]): string {
  const refuse = (fault: string): never => {
    const steps = path.map((step) => (typeof step === "number" ? `[${step}]` : `.${step}`));
    throw new NotJson(`${purpose.name}${steps.join("")} ${fault}`);
  };
  if (path.length > MAX_DEPTH) throw new NotJson(`the ${purpose.name} contains itself, or is nested too deeply`);

  const isFingerprint = purpose.name === "fingerprint";
  const value = purpose.convert(given);
  if (isDate(given) && callToJson(given) === null) return refuse("is an invalid date");
  if (value === null || value === undefined) return "null";
  if (typeof value === "boolean") return String(value);
  if (Object.is(value, -0) && !isFingerprint) return "-0";
  if (typeof value === "number") return Number.isFinite(value) ? String(value) : refuse(`is ${value}`);
  if (typeof value === "bigint" && isFingerprint) return String(value);
  if (typeof value === "string") {
    return isFingerprint || value.isWellFormed() ? JSON.stringify(value) : refuse("has a lone surrogate");
  }
  if (typeof value !== "object") return refuse(`is a ${typeof value}`);

  if (Array.isArray(value)) {
    return `[${Array.from(value, (item, index) => write(item, purpose, [...path, index])).join(",")}]`;
  }
  if (!isPlainObject(value) && !(isFingerprint && hasVisibleFields(value))) {
    return refuse(`is an instance of ${value.constructor?.name || "a class"}`);
  }

  const members: string[] = [];
  // Results keep their key order. Sort fingerprints here, because the Rust core doesn't sort those that have no
  // canonical form.
  for (const name of isFingerprint ? Object.keys(value).sort() : Object.keys(value)) {
    const member = (value as Record<string, unknown>)[name];
    if (member !== undefined) members.push(`${JSON.stringify(name)}:${write(member, purpose, [...path, name])}`);
  }
  return `{${members.join(",")}}`;
}

function callToJson(value: unknown): unknown {
  return typeof Object(value).toJSON === "function" ? Object(value).toJSON() : value;
}

/** Matches a number, a hexadecimal id, or an ISO 8601 date, time or duration with Temporal's annotations. */
const STANDARD_TEXT = /^(?=.*[\da-fA-F])[-+.: \da-fA-FHMPSTWYZ]+(\[.+\])?$/;

/**
 * Returns the data that an instance stands for: the string of a date, decimal, id or URL, or the fields of a row.
 * Returns any other value unchanged.
 */
function dataOf(value: unknown): unknown {
  if (Array.isArray(value) || isPlainObject(value) || Object(value) !== value) return value;
  const instance = Object(value);

  const json = jsonFormOf(instance);

  // A string of any other form may be a stand-in for the value, such as a secret's "[redacted]" or a decimal's "NaN".
  if (typeof json === "string") return STANDARD_TEXT.test(json) || value instanceof URL ? json : value;
  // A built-in class, such as Buffer, Map or Error, isn't a row, even if it has `toJSON`.
  if (!hasVisibleFields(instance)) return value;
  if (isPlainObject(json)) return json;
  // A method or a getter may reveal private fields, which we can't store.
  return hasMethods(Object.getPrototypeOf(instance)) ? value : { ...instance };
}

/** Calls `toJSON`, except on MongoDB's numbers and pg's intervals, which give their standard string in other ways. */
function jsonFormOf(instance: { _bsontype?: unknown; toJSON?(): unknown; toISOString?(): unknown }): unknown {
  if (instance._bsontype === "Decimal128" || instance._bsontype === "Long") return String(instance);
  return instance.toJSON ? instance.toJSON() : instance.toISOString?.();
}

/** Returns whether the class with this prototype defines or inherits anything beyond what `Object` has. */
function hasMethods(prototype: object): boolean {
  const parent = Object.getPrototypeOf(prototype);
  if (parent === null) return Object.keys(prototype).length > 0;
  return Reflect.ownKeys(prototype).some((key) => key !== "constructor") || hasMethods(parent);
}

/**
 * @internal Returns whether `value` is a plain object. We can't compare its prototype with `Object.prototype`, because
 * each realm (such as each Jest test file) has its own.
 */
export function isPlainObject(value: unknown): value is Record<string, unknown> {
  if (Object.prototype.toString.call(value) !== "[object Object]") return false;
  const prototype = Object.getPrototypeOf(value);
  return prototype === null || (Object.getPrototypeOf(prototype) === null && Object.keys(prototype).length === 0);
}

/** Returns false for built-in classes and classes with only private fields, whose instances would all look alike. */
function hasVisibleFields(instance: object): boolean {
  return Object.prototype.toString.call(instance) === "[object Object]" && Object.keys(instance).length > 0;
}

/** Matches a JSON string or number. Strings are matched only to skip any digits inside them. */
const TOKEN = /"(?:[^"\\]|\\.)*"|[-\d][-+.\deE]*/g;

/** @internal Finds an integer that `JSON.parse` would round, such as a 64-bit id stored from Python or Rust. */
export function findInexactInteger(json: string): string | undefined {
  return json.match(TOKEN)?.find((token) => /^-?\d{16,}$/.test(token) && String(Number(token)) !== token);
}

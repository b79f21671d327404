// Validates arguments before they reach the addon.
//
// Static types don't protect JavaScript callers, or values that come from a request. Without these checks, Node-API
// would silently convert NaN to 0, and map two strings that differ only in a lone surrogate to the same string. Range
// checks on options are left to the Rust core.

import { types } from "node:util";
import { type ErrorCode, LeaselockError } from "./errors.js";

/** Validates a value and returns it in the form the addon expects. `what` names the argument or option in errors. */
export type Check<T> = (value: unknown, what: string) => T;

export function invalid(what: string, expected: string, value: unknown, code: ErrorCode = "InvalidOptions"): never {
  throw new LeaselockError(`${what} must be ${expected}, not ${describe(value)}`, code);
}

/** Describes a value for an error message. Never includes a string's or object's contents, which may be secret. */
function describe(value: unknown): string {
  if (value === null || ["undefined", "number", "boolean"].includes(typeof value)) return String(value);
  if (Array.isArray(value)) return "an array";
  if (typeof value !== "object") return `a ${typeof value}`;
  if ("then" in value) return "a promise";
  if (Symbol.asyncIterator in value) return "an async iterable";
  if ("signal" in value && "abort" in value) return "an AbortController";
  return "an object";
}

export function checkText(value: unknown, what: string, code: ErrorCode = "InvalidOptions"): string {
  if (typeof value !== "string") invalid(what, "a string", value, code);
  if (!value.isWellFormed()) {
    throw new LeaselockError(`${what} has a lone surrogate, as after cutting a string within an emoji`, code);
  }
  return value;
}

export function checkName(value: unknown, what: string): string {
  if (typeof value === "function") {
    const hint = 'name the work first, and then pass it to run, as in store.once("payments/42").run(work)';
    throw new LeaselockError(`${what} must be a string, not a function (hint: ${hint})`, "InvalidName");
  }
  return checkText(value, what, "InvalidName");
}

export function checkBoolean(value: unknown, what: string): boolean {
  return typeof value === "boolean" ? value : invalid(what, "true or false", value);
}

export function checkDuration(value: unknown, what: string): number {
  const isDuration = typeof value === "number" && value >= 0 && value <= Number.MAX_SAFE_INTEGER;
  return isDuration ? value : invalid(what, "a finite number of milliseconds, 0 or more", value);
}

/** Converts a `Date` or a `Date.now()` value to milliseconds since 1970. */
export function checkTime(value: unknown, what: string): number {
  const time = types.isDate(value) ? value.getTime() : value;
  const isTime = typeof time === "number" && time >= 0 && time <= Number.MAX_SAFE_INTEGER;
  return isTime ? time : invalid(what, "a Date, or a time such as Date.now() + 60_000", value);
}

/** Like `checkDuration`, but allows Infinity. */
export function checkTimeout(value: unknown, what: string): number {
  const isTimeout = typeof value === "number" && value >= 0;
  return isTimeout ? value : invalid(what, "a number of milliseconds, 0 or more", value);
}

/** Converts a timeout for the addon, where `undefined` means wait forever. */
export function nativeTimeout(timeoutMs: number | undefined): number | undefined {
  return timeoutMs !== undefined && timeoutMs < Number.MAX_SAFE_INTEGER ? timeoutMs : undefined;
}

export function checkCount(value: unknown, what: string): number {
  const isCount = typeof value === "number" && Number.isInteger(value) && value >= 1 && value < 2 ** 32;
  return isCount ? value : invalid(what, "an integer from 1 to 4,294,967,295", value);
}

export function checkToken(value: unknown, what: string): number {
  const isToken = typeof value === "number" && Number.isSafeInteger(value) && value >= 1;
  return isToken ? value : invalid(what, "a fencing token", value);
}

export function checkFunction(value: unknown, what: string): (...args: unknown[]) => unknown {
  return typeof value === "function" ? (value as () => unknown) : invalid(what, "a function", value);
}

/** Like `fetch`, accepts null and signals from other realms. */
export function checkSignal(value: unknown, what: string): AbortSignal | undefined {
  if (value === null) return undefined;
  const { aborted, addEventListener, removeEventListener } = Object(value);
  const isSignal =
    typeof aborted === "boolean" && typeof addEventListener === "function" && typeof removeEventListener === "function";
  return isSignal ? (value as AbortSignal) : invalid(what, "an AbortSignal", value);
}

/** Returns the value serialised as JSON. */
export function checkJson(value: unknown, what: string): string {
  let json: string | undefined;
  try {
    json = JSON.stringify(value);
  } catch (cause) {
    const message = `${what} cannot be serialized as JSON: ${Object(cause).message}`;
    throw Object.assign(new LeaselockError(message, "InvalidOptions"), { cause });
  }
  return json ?? invalid(what, "a JSON value", value);
}

/** Rejects a Map, promise, signal or similar, which would otherwise be mistaken for an empty object. */
export function checkRecord(value: unknown, what: string): Record<string, unknown> {
  const isRecord = Object.prototype.toString.call(value) === "[object Object]";
  return isRecord ? (value as Record<string, unknown>) : invalid(what, "a plain object", value);
}

type Checks = Record<string, Check<unknown>>;

export type Checked<Accepted extends Checks> = { [Name in keyof Accepted]?: ReturnType<Accepted[Name]> };

/** Validates `options` and returns a copy without undefined values. `method` names the caller, such as "lock()". */
export function checkOptions<Accepted extends Checks>(
  options: unknown,
  accepted: Accepted,
  method: string,
): Checked<Accepted> {
  if (options === undefined) return {};
  if (typeof options === "function") {
    const message = `${method} takes options, not a function (hint: pass the work as in store.lock(name).run(work))`;
    throw new LeaselockError(message, "InvalidOptions");
  }
  const given = checkRecord(options, `the options of ${method}`);

  for (const name of Object.keys(given)) {
    if (Object.hasOwn(accepted, name) || given[name] === undefined) continue;
    const advice = adviceOnOption(name, accepted, method);
    throw new LeaselockError(`${method} has no option ${JSON.stringify(name)}: ${advice}`, "InvalidOptions");
  }

  const checked: Record<string, unknown> = {};
  for (const [name, check] of Object.entries(accepted)) {
    const value = given[name];
    if (value !== undefined) checked[name] = check(value, `the option ${name} of ${method}`);
  }
  return checked as Checked<Accepted>;
}

/** Returns a hint for an unknown option. It's easy to confuse a lock's options with those of a call on that lock. */
function adviceOnOption(name: string, accepted: Checks, method: string): string {
  if (Object.hasOwn(accepted, `${name}Ms`)) return `did you mean ${name}Ms?`;
  if (method === "each()" && ["concurrency", "wait", "signal"].includes(name)) {
    return `pass it to run(), as in run(items, work, { ${name} })`;
  }

  const expected = `expected one of ${Object.keys(accepted).join(", ")}`;
  const isForLock = Object.hasOwn(accepted, "ttlMs");
  const isForCall = Object.hasOwn(accepted, "signal");
  if (isForLock && name === "signal") return "pass it to the call that waits, as in run(work, { signal })";
  if (isForCall) return `${expected} (hint: options such as ttlMs go to the store's method, such as lock() or once())`;
  return expected;
}

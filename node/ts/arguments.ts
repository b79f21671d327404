// Checks what the program passes, before anything reaches the addon.
//
// Types do not help a caller in JavaScript, or one whose values come from a request. Node-API would silently turn NaN
// into 0, and two texts that differ in a lone surrogate into one. The ranges of options are left to the library.

import { type ErrorCode, LeaselockError } from "./errors.js";

/** Returns the value as the addon takes it, or throws. `what` names the argument or the option. */
export type Check<T> = (value: unknown, what: string) => T;

export function invalid(what: string, expected: string, value: unknown, code: ErrorCode = "InvalidOptions"): never {
  throw new LeaselockError(`${what} must be ${expected}, not ${describe(value)}`, code);
}

/** Shows no text and no object, because these may be secrets. */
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

/** As `checkDuration`, but Infinity is allowed. */
export function checkTimeout(value: unknown, what: string): number {
  const isTimeout = typeof value === "number" && value >= 0;
  return isTimeout ? value : invalid(what, "a number of milliseconds, 0 or more", value);
}

/** A timeout as the addon takes it, which waits forever without one. */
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

/** Accepts the signals of other realms too, and null, as `fetch` does. */
export function checkSignal(value: unknown, what: string): AbortSignal | undefined {
  if (value === null) return undefined;
  const { aborted, addEventListener, removeEventListener } = Object(value);
  const isSignal =
    typeof aborted === "boolean" && typeof addEventListener === "function" && typeof removeEventListener === "function";
  return isSignal ? (value as AbortSignal) : invalid(what, "an AbortSignal", value);
}

/** Returns the JSON text of the value. */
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

/** Refuses a Map, a promise, a signal and the like, which would otherwise pass for an object without entries. */
export function checkRecord(value: unknown, what: string): Record<string, unknown> {
  const isRecord = Object.prototype.toString.call(value) === "[object Object]";
  return isRecord ? (value as Record<string, unknown>) : invalid(what, "a plain object", value);
}

type Checks = Record<string, Check<unknown>>;

export type Checked<Accepted extends Checks> = { [Name in keyof Accepted]?: ReturnType<Accepted[Name]> };

/** Returns a copy with the options that are not undefined. `method` names the caller, such as "lock()". */
export function checkOptions<Accepted extends Checks>(
  options: unknown,
  accepted: Accepted,
  method: string,
): Checked<Accepted> {
  if (options === undefined) return {};
  if (typeof options === "function") {
    const message = `${method} takes options, not a function (hint: work is passed as in store.lock(name).run(work))`;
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

/** Some options belong to a lock and others to one call of it, which is easy to mix up. */
function adviceOnOption(name: string, accepted: Checks, method: string): string {
  if (Object.hasOwn(accepted, `${name}Ms`)) return `did you mean ${name}Ms?`;
  if (method === "each()" && ["concurrency", "wait", "signal"].includes(name)) {
    return `it belongs to run, as in run(items, work, { ${name} })`;
  }

  const expected = `expected one of ${Object.keys(accepted).join(", ")}`;
  const isForLock = Object.hasOwn(accepted, "ttlMs");
  const isForCall = Object.hasOwn(accepted, "signal");
  if (isForLock && name === "signal") return "pass it to the call that waits, as in run(work, { signal })";
  if (isForCall) return `${expected} (hint: options such as ttlMs go to the store's method, such as lock() or once())`;
  return expected;
}

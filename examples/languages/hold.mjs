// Pays an order once, however many servers are asked to, and however often:
//
//   PROVIDER_URL=https://pay.example.com/charges node hold.mjs ORDER CENTS
//
// Copy `once` into your program. It needs Node.js 20.11 or later, and `leaselock` on the PATH.
import { spawn } from "node:child_process";
import { EventEmitter } from "node:events";
import { createInterface } from "node:readline";
import { text } from "node:stream/consumers";
import { isDeepStrictEqual } from "node:util";

/** Another process is still running the work. `holder` has its `label`, `host` and `pid`. */
export class BusyError extends Error {
  name = "BusyError";

  constructor(message, holder) {
    super(message);
    this.holder = holder;
  }
}

/** The lease has ended, so another process may be running the work by now. */
export class LostError extends Error {
  name = "LostError";
}

/**
 * Runs `work(signal, guard)` unless it has succeeded before under `key`, and returns its result or the stored one.
 *
 * The work must stop when its `signal` aborts, which happens when the lease is lost or when the caller's `signal`
 * aborts. No signal can fire while the event loop is blocked, so call `guard.check()` right before a step that
 * cannot be undone. If the work throws, nothing is recorded and the next caller runs it.
 *
 * `fingerprint` describes the request: the same key with another one is an error. `waitMs` limits the wait for
 * another process that is running the work, after which this function throws a `BusyError`.
 */
export async function once(key, { fingerprint, waitMs = 10_000, signal } = {}, work) {
  signal?.throwIfAborted();
  // JavaScript turns missing values and objects into texts that different requests would share.
  if (/\b(undefined|null|NaN)\b|\[object /.test(key)) throw new TypeError(`the key ${key} identifies nothing`);
  if (fingerprint !== undefined && typeof fingerprint !== "string") fingerprint = JSON.stringify(fingerprint);
  const options = ["--quiet", "--once", "--deadlines", `--wait=${waitMs}ms`];
  if (fingerprint !== undefined) options.push(`--fingerprint=${fingerprint}`);
  const hold = spawn("leaselock", ["hold", ...options, "--", key]);
  await EventEmitter.once(hold, "spawn");
  hold.stdin.on("error", () => {}); // If leaselock has ended, its closed output tells us.
  const lease = new Lease();
  const nextAnswer = readAnswers(hold, lease);

  // Any line ends the wait. This one also frees the key if it was granted at the same moment.
  const stopWaiting = () => hold.stdin.end("fail the caller gave up\n");
  signal?.addEventListener("abort", stopWaiting);
  if (signal?.aborted) stopWaiting();
  const first = await nextAnswer();
  signal?.removeEventListener("abort", stopWaiting);

  if (first.event === "done" && first.result_missing) {
    throw new Error(`${key} is done, but its result was not stored: ${first.message}`);
  }
  if (first.event === "done") return first.result;
  if (first.event === "busy") throw new BusyError(first.message, first.owner);
  if (first.event !== "held") throw signal?.aborted ? signal.reason : new Error(first.message);

  lease.begin(first.deadline);
  const last = nextAnswer(); // Follows the lease while the work runs.
  const stop = signal ? AbortSignal.any([lease.signal, signal]) : lease.signal;
  const check = () => {
    lease.checkClock();
    stop.throwIfAborted();
  };

  let result;
  try {
    check();
    result = await work(stop, { check });
  } catch (error) {
    // Everyone who can read the store sees the reason, so it is only the error's name.
    if (hold.stdin.writable) hold.stdin.end(`fail ${String(error?.name).replaceAll("\n", " ")}\n`);
    throw error;
  }

  // The work has returned, so we report it even after a loss. leaselock records it if that is still possible.
  hold.stdin.end(`finish ${encode(result)}\n`);
  const { event, message } = await last;
  if (event !== "finished") {
    throw Object.assign(new LostError(`${key} is done, but that may not be on record: ${message}`), { result });
  }
  return result;
}

/** Aborts its signal at a loss. It also watches the deadline itself, because a frozen leaselock reports nothing. */
class Lease {
  #controller = new AbortController();
  #deadline = 0;
  #timer;
  signal = this.#controller.signal;

  begin(deadline) {
    this.extend(deadline);
    this.#watch();
  }

  extend(deadline) {
    this.#deadline = Date.parse(deadline);
  }

  checkClock() {
    if (Date.now() >= this.#deadline) this.lose("the lease was not renewed in time");
  }

  lose(message) {
    clearTimeout(this.#timer);
    this.#controller.abort(new LostError(message));
  }

  #watch() {
    this.checkClock();
    if (this.signal.aborted) return;
    // After a blocked event loop, `setImmediate` lets us first read the renewals that have arrived meanwhile.
    this.#timer = setTimeout(() => setImmediate(() => this.#watch()), this.#deadline - Date.now());
  }
}

/** Returns a function that waits for the next answer of leaselock, and passes news of the lease on meanwhile. */
function readAnswers(hold, lease) {
  const lines = createInterface({ input: hold.stdout })[Symbol.asyncIterator]();
  const errors = text(hold.stderr);

  return async () => {
    for (let line = await lines.next(); !line.done; line = await lines.next()) {
      const event = JSON.parse(line.value);
      if (event.event === "renewed") lease.extend(event.deadline);
      if (event.event === "lost") lease.lose(event.message);
      if (event.event === "held") return event;
      if (["done", "busy", "finished", "unrecorded"].includes(event.event)) {
        lease.lose("the run has ended");
        return event;
      }
    }
    lease.lose("leaselock has ended");
    return { event: "closed", message: (await errors).trim() || "leaselock has ended" };
  };
}

/** Text that is not JSON still records the success, and later callers are told that the result is missing. */
function encode(result = null) {
  try {
    const json = JSON.stringify(result);
    return isDeepStrictEqual(JSON.parse(json), result) ? json : "unstorable";
  } catch {
    return "unstorable";
  }
}

async function pay(order, cents) {
  // Without this check, all callers that lack an order would share the key payments/undefined.
  if (typeof order !== "string" || !/^[\w-]+$/.test(order)) throw new TypeError(`not an order: ${order}`);
  const key = `payments/${order}`;
  const request = JSON.stringify({ order, cents });
  const options = { fingerprint: request, waitMs: 5_000, signal: AbortSignal.timeout(30_000) };

  return once(key, options, async (signal, guard) => {
    guard.check();
    // This process may die after the charge, but before leaselock has recorded it. The next caller then sends the
    // same key, by which the provider recognises the repetition. The fencing token would not do: each run has a new one.
    const headers = { "Idempotency-Key": key, "Content-Type": "application/json" };
    const response = await fetch(process.env.PROVIDER_URL, { method: "POST", headers, body: request, signal });
    if (!response.ok) throw new Error(`the provider answered ${response.status}`);
    return response.json();
  });
}

if (process.argv[1] === import.meta.filename) {
  try {
    console.log("paid:", JSON.stringify(await pay(process.argv[2], Number(process.argv[3]))));
  } catch (error) {
    console.error(`${error.name}: ${error.message}`);
    process.exitCode = 1;
  }
}

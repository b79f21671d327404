// Helpers shared by the API tests.
//
// A host can stall any process for seconds (see tests/support/src/timing.rs). To stay reliable, the tests keep the
// default TTL, wait for conditions rather than fixed times, and don't rely on expiry to lose a lease.
import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout } from "node:timers/promises";
import { pathToFileURL } from "node:url";
import { LeaselockError, open } from "leaselock";
import { FakeStore } from "leaselock/testing";

/** Creates a directory that is removed after the test, and returns its URL. */
export function directory(t) {
  const path = mkdtempSync(join(tmpdir(), "leaselock-"));
  t.after(() => rmSync(path, { recursive: true, force: true, maxRetries: 10 }));
  return pathToFileURL(path).href;
}

/** Returns two handles to one new store. Like two processes, they share nothing but its records. */
export function twoProcesses(t) {
  const url = directory(t);
  return [open(url), open(url)];
}

/** Opens a new prefix on an emulator, such as "MINIO". Outside ./test, skips the test if the emulator isn't running. */
export function emulator(t, name, options) {
  const url = process.env[`LEASELOCK_TEST_${name}`];
  if (!url) {
    assert.ok(!process.env.LEASELOCK_TEST_NO_SKIPS, `LEASELOCK_TEST_${name} is not set`);
    t.skip(`LEASELOCK_TEST_${name} is not set: see localstack/README.md`);
    return undefined;
  }
  return open(url, { prefix: `node-${randomUUID()}`, ...options });
}

/** Creates a `FakeStore` that is closed after the test. */
export function fakeStore(t, options) {
  const fake = new FakeStore(options);
  t.after(() => fake.close());
  return fake;
}

/** Work that fails the test if it runs. */
export function never() {
  assert.fail("the work has run");
}

/** Returns a promise that resolves when its `open` method is called. */
export function gate() {
  let open;
  const opened = new Promise((resolve) => {
    open = resolve;
  });
  return Object.assign(opened, { open });
}

/** Waits until `condition` is true. */
export async function until(condition) {
  for (let tries = 0; !(await condition()); tries++) {
    assert.ok(tries < 6000, `this never became true: ${condition}`);
    await setTimeout(10);
  }
}

/** Waits for `signal` to abort, and returns its reason. Polling keeps the process alive, which a held lock doesn't. */
export async function aborted(signal) {
  let isAborted = signal.aborted;
  signal.addEventListener("abort", () => {
    isAborted = true;
  });
  await until(() => isAborted);
  return signal.reason;
}

/** Returns a validator for `assert.throws` and `assert.rejects` that checks a `LeaselockError`'s code and message. */
export function withCode(code, message = /./) {
  return (error) => {
    assert.ok(error instanceof LeaselockError, `not a LeaselockError: ${error?.stack}`);
    assert.equal(error.code, code, error.message);
    assert.match(error.message, message);
    return true;
  };
}

/** Acquires `lock`, and returns how its previous hold ended. */
export async function lastHold(lock) {
  const previous = await lock.run((guard) => guard.previous);
  return previous && { ended: previous.ended, reason: previous.reason };
}

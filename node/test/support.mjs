// What the tests of the API share.
//
// A host may stall any process for seconds (tests/support/src/timing.rs). So the tests keep the default TTL, wait for
// conditions instead of times, and cause a loss by other means than expiry.
import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout } from "node:timers/promises";
import { pathToFileURL } from "node:url";
import { LeaselockError, open } from "leaselock";
import { FakeStore } from "leaselock/testing";

/** The URL of a new directory, which is removed after the test. */
export function directory(t) {
  const path = mkdtempSync(join(tmpdir(), "leaselock-"));
  t.after(() => rmSync(path, { recursive: true, force: true, maxRetries: 10 }));
  return pathToFileURL(path).href;
}

/** Two handles of one new store. They share nothing but its records, as two processes do. */
export function twoProcesses(t) {
  const url = directory(t);
  return [open(url), open(url)];
}

/** Opens a new prefix of an emulator, such as "MINIO". Outside CI, the test is skipped if that is not running. */
export function emulator(t, name, options) {
  const url = process.env[`LEASELOCK_TEST_${name}`];
  if (!url) {
    assert.ok(!process.env.CI, `LEASELOCK_TEST_${name} is not set`);
    t.skip(`LEASELOCK_TEST_${name} is not set: see localstack/README.md`);
    return undefined;
  }
  return open(url, { prefix: `node-${randomUUID()}`, ...options });
}

/** A new `FakeStore`, which is closed after the test. */
export function fakeStore(t, options) {
  const fake = new FakeStore(options);
  t.after(() => fake.close());
  return fake;
}

/** Work that must not run. */
export function never() {
  assert.fail("the work has run");
}

/** A promise that resolves when its `open` is called. */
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

/** Resolves with the signal's reason. The timer keeps the process alive, which a held lock does not. */
export async function aborted(signal) {
  let isAborted = signal.aborted;
  signal.addEventListener("abort", () => {
    isAborted = true;
  });
  await until(() => isAborted);
  return signal.reason;
}

/** For `assert.throws` and `assert.rejects`. */
export function withCode(code, message = /./) {
  return (error) => {
    assert.ok(error instanceof LeaselockError, `not a LeaselockError: ${error?.stack}`);
    assert.equal(error.code, code, error.message);
    assert.match(error.message, message);
    return true;
  };
}

/** How the last hold of `lock` has ended, as its next holder sees it. */
export async function lastHold(lock) {
  const previous = await lock.run((guard) => guard.previous);
  return previous && { ended: previous.ended, reason: previous.reason };
}

import assert from "node:assert/strict";
import { readdirSync, readFileSync } from "node:fs";
import { test } from "node:test";
import { runInNewContext } from "node:vm";
import * as leaselock from "leaselock";
import { FakeStore } from "leaselock/testing";
import { directory, withCode } from "./support.mjs";

const { open, Quorum } = leaselock;

/** Returns a new store, and a function which asserts that nothing was written to it. */
function untouchedStore(t) {
  const url = directory(t);
  return { store: open(url), assertEmpty: () => assert.deepEqual(readdirSync(new URL(url)), []) };
}

test("a name must be a well-formed string", () => {
  const store = open("memory:///");
  const quorum = new Quorum([store, open("memory:///"), open("memory:///")]);

  for (const name of [undefined, null, 7, ["a"], Symbol(), Promise.resolve("a"), "a\ud800", "\udc00a"]) {
    for (const make of [
      () => store.lock(name),
      () => store.readLock(name),
      () => store.writeLock(name),
      () => store.semaphore(name, 2),
      () => store.lockAll(["a", name]),
      () => quorum.lock(name),
      () => leaselock.escape(name),
    ]) {
      assert.throws(make, withCode("InvalidName", /must be a string, not|lone surrogate/));
    }
  }
  assert.throws(() => store.lockAll("ab"), withCode("InvalidName", /must be an array, not a string/));
  assert.throws(() => store.lockAll(new Array(2)), withCode("InvalidName", /not undefined/));
});

test("what the library refuses is refused before any request", async (t) => {
  const { store, assertEmpty } = untouchedStore(t);

  for (const name of ["", "../a", "a\0b", "a".repeat(5000)]) {
    await assert.rejects(store.lock(name).acquire(), withCode("InvalidName"));
  }
  for (const lock of [
    store.lock("a", { ttlMs: 30 }),
    store.lock("a", { ttlMs: Number.MAX_SAFE_INTEGER }),
    store.lock("a", { renewEveryMs: Number.MAX_SAFE_INTEGER }),
    store.lock("a", { maxHoldMs: 0 }),
    store.lock("a", { owner: "a".repeat(129) }),
    store.readLock("a", { payload: 7 }),
    store.semaphore("a", 2, { permits: 3 }),
    store.lockAll([]),
  ]) {
    await assert.rejects(lock.acquire(), withCode("InvalidOptions"));
  }
  assertEmpty();
});

test("an option with a wrong name or value is refused", () => {
  const store = open("memory:///");
  const cycle = {};
  cycle.self = cycle;

  for (const [options, message] of [
    [{ ttl: 5000 }, /lock\(\) has no option "ttl": did you mean ttlMs\?/],
    [{ retries: 3 }, /expected one of ttlMs, /],
    [{ toString: 3 }, /no option "toString"/],
    [{ signal: AbortSignal.abort() }, /no option "signal"/],
    [{ ttlMs: Number.NaN }, /the option ttlMs of lock\(\) must be a finite number of milliseconds.*not NaN/],
    [{ ttlMs: Infinity }, /not Infinity/],
    [{ ttlMs: "5000" }, /not a string/],
    [{ ttlMs: 5000n }, /not a bigint/],
    [{ ttlMs: null }, /not null/],
    [{ timeoutMs: -1 }, /not -1/],
    [{ timeoutMs: Number.NaN }, /not NaN/],
    [{ note: "\ud800" }, /lone surrogate/],
    [{ payload: cycle }, /cannot be serialized as JSON/],
    [{ payload: () => {} }, /a JSON value, not a function/],
    [5000, /must be a plain object, not 5000/],
    [null, /not null/],
    [new Map([["ttlMs", 5000]]), /must be a plain object/],
  ]) {
    assert.throws(() => store.lock("a", options), withCode("InvalidOptions", message));
  }
  for (const count of [0, -1, 1.5, 2 ** 32, Number.NaN, Infinity, "2"]) {
    assert.throws(() => store.semaphore("a", count), withCode("InvalidOptions", /the limit/));
    assert.throws(() => store.semaphore("a", 2, { permits: count }), withCode("InvalidOptions", /permits/));
  }
  assert.throws(() => new Quorum([store, {}, null]), withCode("InvalidOptions", /must be a Store/));
});

test('every switch refuses a string, because "false" would count as true', async (t) => {
  const { store, assertEmpty } = untouchedStore(t);
  const ofLeases = ["autoRenew", "fair", "storeClock", "localHandoff"];
  const ofAttempts = ["trustKey", "keepOutput"];
  const calls = [
    [(options) => open("memory:///", options), ["create", "check"]],
    [(options) => new FakeStore(options), ["skipWaits"]],
    [(options) => store.lock("a", options), ofLeases],
    [(options) => store.once("a", options), ofAttempts],
    [(options) => store.each("a", options), ofAttempts],
    [(options) => store.each("a").run(["b"], assert.fail, options), ["wait"]],
    [(options) => store.once("a").forget(options), ["force"]],
    [(options) => store.forget(["a"], { maxKeys: 1, ...options }), ["clearCursor", "dryRun"]],
    [(options) => store.objects(options), ["allowPadding"]],
  ];

  for (const [call, switches] of calls) {
    for (const name of switches) {
      await assert.rejects(async () => call({ [name]: "false" }), withCode("InvalidOptions", /must be true or false/));
    }
  }
  assertEmpty();

  const sources = new URL("../ts/", import.meta.url);
  const code = readdirSync(sources).map((file) => readFileSync(new URL(file, sources), "utf8"));
  const declared = code.join("").match(/\w+(?=\?: boolean \| undefined)/g);
  assert.deepEqual(new Set(calls.flatMap(([, switches]) => switches)), new Set(declared));
});

test("a wrong call rejects before any request", async (t) => {
  const { store, assertEmpty } = untouchedStore(t);
  const lock = store.lock("a");

  await assert.rejects(lock.run(Promise.resolve()), withCode("InvalidOptions", /a function, not a promise/));
  await assert.rejects(lock.run(assert.fail, { ttlMs: 5000 }), withCode("InvalidOptions", /run\(\) has no option/));
  await assert.rejects(lock.acquire(5000), withCode("InvalidOptions"));
  await assert.rejects(lock.acquire(AbortSignal.abort()), withCode("InvalidOptions"));
  await assert.rejects(lock.acquire({ signal: new AbortController() }), withCode("InvalidOptions", /an AbortSignal/));
  await assert.rejects(lock.tryAcquire({ timeoutMs: 5 }), withCode("InvalidOptions"));
  assertEmpty();
});

test("a wrong argument leaves a guard held", async () => {
  const guard = await open("memory:///").lock("a").acquire();

  await assert.rejects(guard.setPayload(1n), withCode("InvalidOptions"));
  await assert.rejects(guard.setPayload("a".repeat(1_000_000)), withCode("InvalidOptions"));
  assert.throws(() => guard.markFailed(new Error()), withCode("InvalidOptions"));

  await guard.confirm();
  await guard.release();
});

test("options may be undefined, huge or from another realm", async () => {
  const store = open("memory:///", { prefix: undefined });

  await store.lock("a", { ttlMs: undefined }).run(() => {}, { signal: null, timeoutMs: undefined });
  await store.lock("a", runInNewContext("({ ttlMs: 30000.5 })")).run(() => {});
  for (const timeoutMs of [2 ** 32, Number.MAX_SAFE_INTEGER - 1, Number.MAX_VALUE]) {
    await store.lock("a", { maxHoldMs: Number.MAX_SAFE_INTEGER }).run(({ signal }) => signal, { timeoutMs });
  }
});

test("escape takes text and bytes", () => {
  const escaped = leaselock.escape("Zoë/1");

  assert.doesNotMatch(escaped, /\//);
  assert.equal(leaselock.escape(Buffer.from("-Zoë/1").subarray(1)), escaped);
  assert.throws(() => leaselock.escape(""), withCode("InvalidName"));
});

test("an argument in the wrong place is told where it belongs", async () => {
  const store = open("memory:///");
  const lock = store.lock("a");
  async function* pages() {}

  for (const [mistake, advice] of [
    [() => store.once("a", assert.fail), /\.run\(work\)/],
    [() => store.lock("a", { signal: AbortSignal.abort() }), /run\(work, \{ signal \}\)/],
    [() => lock.run(assert.fail, { ttlMs: 5000 }), /such as lock\(\)/],
    [() => lock.run(assert.fail, { signal: new AbortController() }), /not an AbortController/],
    [() => store.each("a", { concurrency: 4 }), /pass it to run\(\), as in run\(items, work, \{ concurrency \}\)$/],
    [() => store.each("a", { wait: false }), /run\(items, work, \{ wait \}\)/],
    [() => store.each("a", { signal: AbortSignal.abort() }), /run\(items, work, \{ signal \}\)/],
    [() => store.each("a").run(pages(), assert.fail), /not an async iterable/],
    [() => new leaselock.Store("memory:///"), /open\(url\)/],
  ]) {
    await assert.rejects(async () => mistake(), withCode("InvalidOptions", advice));
  }
});

test("work in the place of its name is told that it needs one", () => {
  const store = open("memory:///");

  for (const method of ["once", "oncePer", "each", "lock", "election"]) {
    assert.throws(() => store[method](assert.fail), withCode("InvalidName", /name the work first/));
  }
});

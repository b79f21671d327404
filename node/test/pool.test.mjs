// Tests the pool in examples/pool.mjs.
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { test } from "node:test";
import { BusyError, open } from "leaselock";
import { Pool } from "../examples/pool.mjs";
import { aborted, directory, fakeStore, gate, never, twoProcesses, withCode } from "./support.mjs";

const PATIENT = { timeoutMs: 60_000 };

/** Holds the only permit until stdin closes. The TTL survives a stall. See tests/support/src/timing.rs. */
const HOLDER = `
  import { text } from "node:stream/consumers";
  import { open } from "leaselock";
  import { Pool } from "../examples/pool.mjs";

  await new Pool([open(process.argv[1]).lock("pool/0", { ttlMs: 10_000 })]).run(async () => {
    console.log("holding");
    await text(process.stdin);
  }, { timeoutMs: 0 });
`;

const poolOf = (store, length) => new Pool(Array.from({ length }, (_, number) => store.lock(`pool/${number}`)));
const nameOf = (guard) => guard.name;

/** Returns a pool, and a function that counts the tries of each permit that the pool has tried. */
function watchedPool(t, store, length) {
  const locks = Array.from({ length }, (_, number) => store.lock(`pool/${number}`));
  const runs = locks.map((lock) => t.mock.method(lock, "run"));
  return [new Pool(locks), () => runs.map((run) => run.mock.callCount()).filter((count) => count > 0)];
}

test("the last permit comes first, and the others at random", async (t) => {
  const [store, other] = twoProcesses(t);
  const secondChoices = new Set();
  for (let round = 0; round < 10; round++) {
    const pool = poolOf(store, 64);
    const last = await pool.run(nameOf, PATIENT);
    assert.equal(await pool.run(nameOf, PATIENT), last);
    const next = await other.lock(last).run(() => pool.run(nameOf, PATIENT));
    assert.notEqual(next, last);
    assert.equal(await pool.run(nameOf, PATIENT), next);
    secondChoices.add(next);
  }
  assert.ok(secondChoices.size > 2);
});

test("concurrent calls get different permits, and reuse them", async (t) => {
  const pool = poolOf(open(directory(t)), 64);
  async function useFour() {
    const names = [];
    const together = gate();
    const work = async ({ name }) => {
      if (names.push(name) === 4) together.open();
      await together;
    };
    await Promise.all(Array.from({ length: 4 }, () => pool.run(work, PATIENT)));
    return new Set(names);
  }
  const first = await useFour();
  assert.equal(first.size, 4);
  assert.deepEqual(await useFour(), first);
});

test("a full pool times out or aborts, and keeps no permit", async (t) => {
  const [store, other] = twoProcesses(t);
  const pool = poolOf(store, 2);
  const everything = other.lockAll(["pool/0", "pool/1"]);
  await everything.run(async () => {
    const began = performance.now();
    await assert.rejects(pool.run(never, { timeoutMs: 1000 }), withCode("Busy"));
    const waitedMs = performance.now() - began;
    assert.ok(waitedMs >= 1000 && waitedMs < 6000, `${waitedMs} ms`);

    const signal = AbortSignal.timeout(100);
    await assert.rejects(pool.run(never, { ...PATIENT, signal }), (error) => error === signal.reason);
  });
  await everything.run(() => {}, { timeoutMs: 0 });
  assert.match(await pool.run(nameOf, { timeoutMs: 0 }), /^pool\/[01]$/);
});

test("a call gets past two busy permits after its timeout", async (t) => {
  const [store, other] = twoProcesses(t);
  const pool = poolOf(store, 3);
  for (let round = 0; round < 10; round++) {
    // The pool starts with its last permit, so its first try always fails.
    const last = await pool.run(nameOf, PATIENT);
    const [busy, free] = ["pool/0", "pool/1", "pool/2"].filter((name) => name !== last);
    assert.equal(await other.lockAll([last, busy]).run(() => pool.run(nameOf, { timeoutMs: 0 })), free);
  }
});

test("a full pool is tried three times, but no permit twice", async (t) => {
  const [store, other] = twoProcesses(t);
  await other.lockAll(Array.from({ length: 8 }, (_, number) => `pool/${number}`)).run(async () => {
    for (const length of [1, 2, 8]) {
      const [pool, tries] = watchedPool(t, store, length);
      await assert.rejects(pool.run(never, { timeoutMs: 0 }), withCode("Busy"));
      assert.deepEqual(tries(), [1, 1, 1].slice(0, length));
    }
  });
});

test("a failing store gets no try after the timeout", async (t) => {
  const fake = fakeStore(t);
  const [pool, tries] = watchedPool(t, fake.store, 8);
  fake.startOutage();
  await assert.rejects(pool.run(never, { timeoutMs: 0 }), withCode("Unavailable"));
  assert.deepEqual(tries(), [1]);
});

test("work that throws a BusyError isn't repeated, and is recorded as failed", async (t) => {
  const pool = poolOf(open(directory(t)), 2);
  const work = t.mock.fn(() => {
    throw new BusyError("another lock is busy");
  });
  await assert.rejects(pool.run(work, PATIENT), withCode("Busy", /another lock/));
  assert.equal(work.mock.callCount(), 1);
  assert.equal(await pool.run((guard) => guard.previous.ended, PATIENT), "failed");
});

test("a lost lease reaches the work", async (t) => {
  const fake = fakeStore(t);
  let reason;
  const work = async ({ name, signal }) => {
    await fake.loseLease(name);
    reason = await aborted(signal);
  };
  await assert.rejects(poolOf(fake.store, 2).run(work, PATIENT), withCode("Lost"));
  withCode("Lost")(reason);
});

test("an empty pool is refused", () => {
  assert.throws(() => new Pool([]), RangeError);
});

test("a call without a timeout is refused", async (t) => {
  const pool = poolOf(open(directory(t)), 1);
  for (const options of [undefined, {}, { signal: t.signal }])
    await assert.rejects(pool.run(never, options), RangeError);
});

test("a timeout that isn't a number of 0 or more is refused", async (t) => {
  const pool = poolOf(open(directory(t)), 1);
  for (const timeoutMs of [NaN, -1, "100", null]) await assert.rejects(pool.run(never, { timeoutMs }), RangeError);
});

test("the permit of a killed holder returns", async (t) => {
  const url = directory(t);
  const options = { cwd: import.meta.dirname, stdio: ["pipe", "pipe", "inherit"] };
  const holder = spawn(process.execPath, ["--input-type=module", "--eval", HOLDER, url], options);
  t.after(() => holder.kill("SIGKILL"));
  const [first] = await Promise.race([once(holder.stdout, "data"), once(holder, "exit")]);
  assert.equal(String(first), "holding\n");

  const pool = poolOf(open(url), 1);
  await assert.rejects(pool.run(never, { timeoutMs: 0 }), withCode("Busy"));
  holder.kill("SIGKILL");
  assert.equal(await pool.run((guard) => guard.previous.ended, PATIENT), "expired");
});

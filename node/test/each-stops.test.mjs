// Tests a call of `each` that meets an outage, or stops during a success, which is when a slot claims its next item.
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { subscribe, unsubscribe } from "node:diagnostics_channel";
import { createRequire } from "node:module";
import { test } from "node:test";
import { Worker } from "node:worker_threads";
import { open } from "leaselock";
import { directory, fakeStore, gate, never, until, withCode } from "./support.mjs";

const PACKAGE = JSON.stringify(createRequire(import.meta.url).resolve("leaselock"));

/** No lease expires during a test, so only a release can free an item. */
const LONG = { ttlMs: 3_600_000 };

/**
 * Blocks the event loop until the item has been claimed, so that the call can't continue. An unused claim lapses after
 * a second, so a slow host may never see the item held.
 */
function blockUntilClaimed(url, item) {
  const program = `const key = require(${PACKAGE}).open("${url}").once("job/${item}");
    (async () => { while ((await key.inspect()).state === "absent"); })();`;
  execFileSync(process.execPath, ["-e", program], { timeout: 60_000 });
}

/** Calls `action` once the store has the item's success, and before its slot asks for another item. */
function duringSuccessOf(t, item, action) {
  const listener = ({ lock }) => lock === `job/${item}` && action();
  subscribe("leaselock:released", listener);
  t.after(() => unsubscribe("leaselock:released", listener));
}

async function assertReleasedUnused(store, item) {
  const key = store.once(`job/${item}`);
  await until(async () => (await key.inspect()).state !== "held");
  assert.deepEqual(
    (await key.inspect()).history.map(({ ended }) => ended),
    ["abandoned"],
  );
  assert.equal((await store.each("job", { maxAttempts: 1 }).run([item], () => {})).ranHere, 1);
}

for (const concurrency of [1, 2]) {
  test(`an abort during a success releases the next item, with a concurrency of ${concurrency}`, async (t) => {
    const url = directory(t);
    const store = open(url);
    const controller = new AbortController();
    const items = Array.from({ length: concurrency + 1 }, (_, item) => item);
    const [allRunning, hasStopped, begun] = [gate(), gate(), []];
    const work = async (item) => {
      if (begun.push(item) === concurrency) allRunning.open();
      if (item === 0) return await allRunning;
      // The call is still alive here, so the garbage collector can't release the next item for it.
      await hasStopped;
      await until(async () => (await store.once(`job/${concurrency}`).inspect()).state !== "held");
    };
    duringSuccessOf(t, 0, () => {
      blockUntilClaimed(url, concurrency);
      controller.abort();
      hasStopped.open();
    });

    const running = store.each("job", LONG).run(items, work, { concurrency, signal: controller.signal });

    await assert.rejects(running, (error) => error === controller.signal.reason);
    assert.deepEqual(begun.toSorted(), items.slice(0, -1));
    assert.equal((await store.each("job").inspect()).succeeded, concurrency);
    await assertReleasedUnused(store, concurrency);
  });
}

test("an item that ends after an abort claims nothing", async (t) => {
  const store = open(directory(t));
  const controller = new AbortController();

  const running = store.each("job", LONG).run([0, 1], () => controller.abort(), { signal: controller.signal });

  await assert.rejects(running, { name: "AbortError" });
  assert.equal((await store.once("job/0").inspect()).state, "done");
  assert.equal((await store.once("job/1").inspect()).state, "absent");
});

test("a success that cannot be recorded leaves no other slot waiting", async (t) => {
  const fake = fakeStore(t);
  const work = async (item) => {
    if (item !== 0) return;
    await until(async () => (await fake.store.once("job/1").inspect()).state === "done");
    fake.startOutage();
  };

  await assert.rejects(fake.store.each("job").run([0, 1], work, { concurrency: 2 }), withCode("Unconfirmed"));
});

test("a worker thread that ends during a success releases the next item", async (t) => {
  const url = directory(t);
  const store = open(url);
  const program = `
    require("node:diagnostics_channel").subscribe("leaselock:released", ({ lock }) => {
      while (lock === "job/0") Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0);
    });
    require(${PACKAGE}).open("${url}").each("job", ${JSON.stringify(LONG)}).run([0, 1], () => {});`;
  const worker = new Worker(program, { eval: true, execArgv: [] });
  t.after(() => worker.terminate());
  await until(async () => (await store.once("job/0").inspect()).state === "done");
  await until(async () => (await store.once("job/1").inspect()).state !== "absent");

  await worker.terminate();

  await assertReleasedUnused(store, 1);
});

test("all slots go on after an outage during an item", async (t) => {
  const fake = fakeStore(t, { skipWaits: false });
  const allRunning = gate();
  const elsewhere = await Promise.all([1, 2].map((item) => fake.otherProcess.lock(`job/${item}`, LONG).acquire()));
  let running = 0;
  const work = async (item) => {
    if (++running === 3) allRunning.open();
    if (item !== 0) return await allRunning;
    // The other two slots poll their items meanwhile, for longer than an idle call would.
    fake.startOutage();
    for (let second = 0; second < 120; second++) await fake.advance(1000);
    fake.endOutage();
    for (const guard of elsewhere) await guard.release();
    await until(() => fake.advance(1000).then(() => running === 3));
  };

  const report = await fake.store.each("job", { ...LONG, maxFailures: 1 }).run([0, 1, 2], work, { concurrency: 3 });

  assert.equal(report.ranHere, 3);
});

test("all slots stop after an outage without a running item", async (t) => {
  const fake = fakeStore(t);
  fake.startOutage();

  await assert.rejects(fake.store.each("job").run([0, 1, 2], never, { concurrency: 3 }), withCode("Unavailable"));
});

// Tests the `deadline` and `workTimeMs` options. The Rust library's tests have the rules.
import assert from "node:assert/strict";
import { test } from "node:test";
import { fakeStore, never } from "./support.mjs";

const HOUR = 3_600_000;
const START = new Date("2031-05-04T12:00:00Z");
const deadline = new Date(START.getTime() + HOUR);
const IN_TIME = { deadline, workTimeMs: 60_000 };
const TOO_LATE = { deadline, workTimeMs: HOUR };

const fakeAtStart = (t) => fakeStore(t, { start: START });
const nightly = (store) => store.oncePer("nightly", "1d", { timezone: "UTC" });

const STEPS = {
  once: (store, options) => store.once("a", options).run(never),
  oncePer: (store, options) => store.oncePer("a", "1h", options).run(never),
  each: (store, options) => store.each("a", options).run(["x", "y"], never, { concurrency: 2 }),
};
const CALLS = { ...STEPS, lock: (store, options) => store.lock("a", options).run(never) };

for (const [name, call] of Object.entries(CALLS)) {
  test(`a late call of ${name} starts no work`, async (t) => {
    await assert.rejects(call(fakeAtStart(t).store, TOO_LATE), { code: name === "each" ? "ShutDown" : "Unavailable" });
  });

  test(`${name} refuses a lone option, and a deadline that is past or no time`, async (t) => {
    const { store } = fakeAtStart(t);
    const deadlines = [60_000, "2031-05-05", new Date(Number.NaN), Number.POSITIVE_INFINITY];
    for (const options of [{ deadline }, { workTimeMs: 1 }, ...deadlines.map((it) => ({ ...IN_TIME, deadline: it }))]) {
      await assert.rejects(async () => call(store, options), { code: "InvalidOptions" });
    }
  });
}

for (const [name, step] of Object.entries(STEPS)) {
  test(`a broken job wins over a late call of ${name}, and isn't recorded`, async (t) => {
    const fake = fakeAtStart(t);
    let refusal;

    const job = nightly(fake.store).run(async () => {
      await fake.loseLease("nightly");
      refusal = await step(fake.store, TOO_LATE).catch((error) => error);
    });

    await assert.rejects(job, { code: "Lost" });
    assert.deepEqual([refusal.code, refusal.reason], ["Lost", "broken"]);
    assert.notEqual((await fake.store.show("nightly")).state, "done");
  });

  test(`a lost enclosing lock wins over a late call of ${name}`, async (t) => {
    const fake = fakeAtStart(t);
    let refusal;

    const outer = fake.store.lock("outer").run(async () => {
      await fake.loseLease("outer");
      refusal = await step(fake.store, TOO_LATE).catch((error) => error);
    });

    await assert.rejects(outer, { code: "Lost" });
    assert.equal(refusal.code, "Lost");
  });
}

test("the deadline is a Date or a number", async (t) => {
  for (const time of [deadline, deadline.getTime()]) {
    const { store } = fakeAtStart(t);
    assert.equal(await store.once("a", { deadline: time, workTimeMs: HOUR - 100_000 }).run(() => 7), 7);
    await assert.rejects(store.once("b", { deadline: time, workTimeMs: HOUR - 1000 }).run(never), {
      code: "Unavailable",
    });
  }
});

test("sets of locks and elections refuse a deadline", async (t) => {
  const { store } = fakeAtStart(t);
  await assert.rejects(async () => store.lockAll(["a", "b"], IN_TIME).run(never), { code: "InvalidOptions" });
  await assert.rejects(async () => store.election("a", IN_TIME).lead(never), { code: "InvalidOptions" });
});

test("a success in an outage is unconfirmed, and isn't repeated", async (t) => {
  const fake = fakeAtStart(t);
  const pay = t.mock.fn(() => fake.startOutage());
  const soon = { deadline: START.getTime() + 120_000, workTimeMs: 1000, recordTimeoutMs: 1e12 };

  await assert.rejects(fake.store.once("a", soon).run(pay), { code: "Unconfirmed" });
  fake.endOutage();
  await fake.advance(60_000);

  await fake.store.once("a").run(pay);
  assert.equal(pay.mock.callCount(), 1);
});

test("a batch that runs out of time has a report, and the next call continues", async (t) => {
  const fake = fakeAtStart(t);
  const items = [0, 1, 2, 3, 4, 5];
  const started = [];
  const work = async (item) => {
    started.push(item);
    await fake.advance(1_000_000);
  };
  const each = fake.store.each("a", { deadline, workTimeMs: 1_000_000, maxAttempts: 1, ttlMs: HOUR });

  const { code, report } = await each.run(items, work).catch((error) => error);

  assert.deepEqual([code, report.total, report.done, report.ranHere], ["ShutDown", 6, 3, 3]);
  await fake.store.each("a", { maxAttempts: 1 }).run(items, (item) => started.push(item));
  assert.deepEqual(started.toSorted(), items);
});

test("an item's late failure wins over the lack of time", async (t) => {
  const fake = fakeAtStart(t);
  const work = async () => {
    await fake.advance(HOUR - 50_000);
    throw new RangeError();
  };

  const running = fake.store.each("a", { ...IN_TIME, ttlMs: 2 * HOUR }).run([1, 2], work);

  const { code, cause, report } = await running.catch((error) => error);
  assert.deepEqual([code, cause.name, report.halted], ["ItemsFailed", "RangeError", true]);
});

test("the fake's clock starts at the given time", async (t) => {
  const daily = fakeAtStart(t).store.oncePer("a", "@daily", { timezone: "UTC" });
  assert.equal(await daily.run(({ period }) => period.start.toISOString()), "2031-05-04T00:00:00.000Z");
});

test("work that blocks the event loop leaves no time for other claims", async (t) => {
  const { store } = fakeStore(t);
  // The fake's clock can only be advanced asynchronously, so this takes real time.
  const lastStart = Date.now() + 5000;
  const options = { deadline: lastStart + HOUR + 2000, workTimeMs: HOUR };
  const block = t.mock.fn(() => {
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, lastStart + 500 - Date.now());
  });
  const names = ["x", "y", "z"];

  const outcomes = await Promise.allSettled([
    store.each("each", options).run(names, block, { concurrency: 3 }),
    ...names.map((name) => store.lock(`lock/${name}`, options).run(block)),
    ...names.map((name) => store.once(`once/${name}`, options).run(block)),
  ]);

  assert.equal(block.mock.callCount(), 1);
  const codes = new Set(outcomes.flatMap(({ reason }) => reason?.code ?? []));
  assert.deepEqual([...codes], ["ShutDown", "Unavailable"]);
  for (const name of names) assert.equal((await store.once(`once/${name}`).inspect()).attempts, undefined);
});

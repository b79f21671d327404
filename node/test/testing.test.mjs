import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { createRequire } from "node:module";
import { test } from "node:test";
import { setFlagsFromString } from "node:v8";
import { runInNewContext } from "node:vm";
import { Store } from "leaselock";
import { FakeStore } from "leaselock/testing";
import { fakeStore, never, withCode } from "./support.mjs";

/** Long enough that a host stall is negligible, and that no test could wait it out in real time. */
const TTL = 300_000;

test("import and require give one FakeStore, whose stores are ordinary and separate", async (t) => {
  const [one, other] = [fakeStore(t), fakeStore(t)];
  await one.makeBusy("a");

  assert.equal(createRequire(import.meta.url)("leaselock/testing").FakeStore, FakeStore);
  assert.ok(one.store instanceof Store);
  assert.equal(await other.store.lock("a").run(() => "free", { timeoutMs: 0 }), "free");
});

test("a busy key holds its work back", async (t) => {
  const fake = fakeStore(t);
  const keys = [fake.store.once("pay/1"), fake.store.oncePer("nightly", "3650d", { timezone: "UTC" })];

  for (const once of keys) {
    const busy = await fake.makeBusy(once.key);
    await assert.rejects(once.run(never, { timeoutMs: TTL }), withCode("Busy", /another process/));
    await busy.release();
    assert.equal(await once.run(() => "ran"), "ran");
  }
});

test("a wait for a busy lock times out at once", async (t) => {
  const fake = fakeStore(t);
  const busy = await fake.makeBusy("a");

  await assert.rejects(fake.store.lock("a").run(never, { timeoutMs: TTL }), withCode("Busy", /another process/));
  await assert.rejects(fake.makeBusy("a"), withCode("Busy"));
  await busy.release();
  await fake.store.lock("a").run(() => {}, { timeoutMs: 0 });
});

test("that also holds for a test that keeps only the store", async () => {
  const makeStore = async () => {
    const fake = new FakeStore();
    await fake.makeBusy("a");
    return fake.store;
  };
  const store = await makeStore();

  setFlagsFromString("--expose-gc");
  for (const _ of [1, 2, 3]) {
    runInNewContext("gc")();
    await store.lock("b").run(() => {});
  }

  // The signal uses the real clock, so it would fire first if the wait weren't skipped.
  const options = { timeoutMs: TTL, signal: AbortSignal.timeout(TTL / 2) };
  await assert.rejects(store.lock("a").run(never, options), withCode("Busy"));
});

test("without skipWaits, the test can act while its code waits", async (t) => {
  const fake = fakeStore(t, { skipWaits: false });
  const busy = await fake.makeBusy("a");

  const waiter = fake.store.lock("a").run(() => "acquired", { timeoutMs: TTL });
  for (let second = 0; second < 20; second++) await fake.advance(1000);
  await busy.release();
  await fake.advance(10_000);

  assert.equal(await waiter, "acquired");
});

test("when loseLease resolves, the signal's listeners have run in the context of the work", async (t) => {
  const fake = fakeStore(t);
  const request = new AsyncLocalStorage();

  for (let round = 0; round < 5; round++) {
    for (const kind of ["lock", "writeLock", "election"]) {
      let heard;
      await request.run(round, async () => {
        const { signal } = await fake.store[kind](kind).acquire();
        signal.addEventListener("abort", () => {
          heard = [signal.reason.reason, request.getStore()];
        });
      });

      await fake.loseLease(kind);
      assert.deepEqual(heard, ["broken", round]);
    }
  }
  await assert.rejects(fake.loseLease("mistyped"), withCode("NotHeld"));
});

test("an outage puts a lease at risk and then ends it, whatever the runner's timers do", async (t) => {
  const fake = fakeStore(t);
  t.mock.timers.enable();
  const guard = await fake.store.lock("a", { ttlMs: TTL }).acquire();
  const heard = t.mock.fn();
  guard.signal.addEventListener("abort", heard);

  await fake.advance(1.5 * TTL);
  await guard.renew();
  fake.startOutage();
  t.mock.timers.tick(2 * TTL);
  await fake.advance(0.6 * TTL);
  assert.deepEqual([guard.isHeld, guard.isAtRisk], [true, true]);

  fake.endOutage();
  await fake.advance(0.1 * TTL);
  assert.deepEqual([guard.isHeld, guard.isAtRisk], [true, false]);

  fake.startOutage();
  await fake.advance(TTL);
  assert.equal(heard.mock.callCount(), 1);
  assert.throws(guard.check, { code: "Lost", reason: "unreachable" });
});

test("calls during an outage end at once, except those of the other process", async (t) => {
  const fake = fakeStore(t);
  fake.startOutage();

  for (const timeoutMs of [0, TTL, undefined]) {
    await assert.rejects(fake.store.lock("a").run(never, { timeoutMs }), withCode("Unavailable"));
  }
  await fake.otherProcess.lock("a").run(() => {});
});

test("closing ends holds and waits", async () => {
  const fake = new FakeStore();
  const guard = await fake.store.lock("a").acquire();
  const waiting = assert.rejects(fake.otherProcess.lock("b").run(() => fake.otherProcess.lock("b").run(never)));
  fake.startOutage();

  await fake[Symbol.asyncDispose]();

  await waiting;
  assert.equal(guard.isHeld, false);
  await assert.rejects(fake.store.lock("c").run(never), withCode("ShutDown"));
});

test("bad input is refused", async (t) => {
  assert.throws(() => new FakeStore({ skip_waits: false }), withCode("InvalidOptions"));
  for (const ms of [undefined, -1, Number.POSITIVE_INFINITY, "5"]) {
    await assert.rejects(fakeStore(t).advance(ms), withCode("InvalidOptions"));
  }
});

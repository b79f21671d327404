// Tests `Store.show` and `Store.forget`. The rules of a repair are covered by the library's own tests.
import assert from "node:assert/strict";
import { test } from "node:test";
import { BusyError, ItemsFailedError, LostError } from "leaselock";
import { fakeStore, never, withCode } from "./support.mjs";

function job(store, name) {
  return store.oncePer(name, "3650d", { timezone: "UTC" });
}

function decline() {
  throw new RangeError("declined");
}

/** Runs the items "a" and "created_at", of which the second fails. */
async function runFailingBatch(store, prefix) {
  const work = (item) => {
    if (item !== "a") throw new RangeError("the disk is full");
  };
  await assert.rejects(store.each(prefix, { keepOutput: true }).run(["a", "created_at"], work), ItemsFailedError);
}

test("forgotten work runs again", async (t) => {
  const { store } = fakeStore(t);
  await store.each("sales").run(["a", "b"], () => {});
  await job(store, "nightly").run(() => "first");
  const names = ["sales/a", "nightly"];
  const expected = { keys: ["nightly", "sales/a"], cursors: {} };

  assert.deepEqual(await store.forget(names, { maxKeys: 2, dryRun: true }), expected);
  assert.equal(await job(store, "nightly").run(never), "first");
  assert.deepEqual(await store.forget(names, { maxKeys: 2, reason: "late rows", by: "ana" }), expected);

  const { ended, reason, by } = (await store.show("sales/a")).history.at(-1);
  assert.deepEqual([ended, reason, by], ["forgotten", "late rows", "ana"]);
  assert.deepEqual((await store.forget(["sales/a"], { maxKeys: 0 })).keys, []);
  assert.equal((await store.each("sales").run(["a", "b"], () => {})).ranHere, 1);
  assert.equal(await job(store, "nightly").run(() => "second"), "second");
});

test("a cursor is set and cleared, and its job's name isn't converted like a field's", async (t) => {
  const { store } = fakeStore(t);
  const name = "load/created_at";
  const load = ({ cursor, setCursor }) => {
    setCursor("900");
    return cursor;
  };

  const report = await store.forget([name], { maxKeys: 1, cursor: "500" });
  assert.deepEqual(report, { keys: [name], cursors: { [name]: "500" } });
  assert.equal(await job(store, name).run(load), "500");
  const { history, cursor, nextCursor } = await store.show(name);
  assert.deepEqual([history.at(-1).cursor, cursor, nextCursor], ["900", "500", "900"]);

  assert.deepEqual((await store.forget([name], { maxKeys: 1, clearCursor: true })).cursors, { [name]: null });
  assert.equal(await job(store, name).run(load), null);
});

test("a refused repair changes nothing", async (t) => {
  const { store } = fakeStore(t);
  await job(store, "load").run(() => {});

  for (const options of [
    undefined,
    { dryRun: true },
    ...[0, -1, 1.5, "1", null, Number.POSITIVE_INFINITY].map((maxKeys) => ({ maxKeys })),
    ...["", 500, null].map((cursor) => ({ maxKeys: 1, cursor })),
    { maxKeys: 1, cursor: "500", clearCursor: true },
    { maxKeys: 1, dry_run: true },
  ]) {
    await assert.rejects(store.forget(["load"], options), withCode("InvalidOptions"));
  }
  for (const names of ["load", ["load", undefined]]) {
    await assert.rejects(store.forget(names, { maxKeys: 2 }), withCode("InvalidName"));
  }
  await assert.rejects(store.forget(["load", "typo"], { maxKeys: 2 }), withCode("NotHeld"));
  await store.once("running").run(() => assert.rejects(store.forget(["load", "running"], { maxKeys: 2 }), BusyError));

  assert.equal((await store.show("load")).state, "done");
});

for (const isRepaired of [true, false]) {
  test(`a paused run's late success ${isRepaired ? "is rejected after" : "counts without"} a repair`, async (t) => {
    const fake = fakeStore(t);
    const night = fake.store.once("sales/a", { ttlMs: 30_000 });

    const building = night.run(async () => {
      fake.startOutage();
      await fake.advance(120_000);
      if (isRepaired) await fake.otherProcess.forget(["sales/a"], { maxKeys: 1 });
      fake.endOutage();
      return "old";
    });

    await (isRepaired ? assert.rejects(building, LostError) : building);
    assert.equal(await night.run(() => "new"), isRepaired ? "new" : "old");
  });
}

test("a repair rejects a paused run whose attempts were reset", async (t) => {
  const fake = fakeStore(t);
  const night = fake.store.once("sales/a", { ttlMs: 30_000 });
  const [began, resumed] = [Promise.withResolvers(), Promise.withResolvers()];
  const building = night.run(() => {
    began.resolve();
    return resumed.promise;
  });
  await began.promise;
  fake.startOutage();
  await fake.advance(120_000);

  const elsewhere = fake.otherProcess.once("sales/a");
  await assert.rejects(elsewhere.run(decline), RangeError);
  await elsewhere.forget({ force: true });
  assert.deepEqual((await fake.otherProcess.forget(["sales/a"], { maxKeys: 1 })).keys, ["sales/a"]);
  fake.endOutage();
  resumed.resolve("old");

  await assert.rejects(building, LostError);
  assert.equal(await night.run(() => "new"), "new");
});

test("a folder doesn't forget a payment that failed", async (t) => {
  const { store } = fakeStore(t);
  const payment = store.once("order/pay", { fingerprint: "9", maxAttempts: 1 });
  await assert.rejects(payment.run(decline), RangeError);

  await assert.rejects(store.forget(["order/"], { maxKeys: 9 }), withCode("InvalidOptions"));

  assert.equal((await store.show("order/pay")).fingerprinted, true);
  await assert.rejects(payment.run(never), withCode("GaveUp"));
  assert.deepEqual((await store.forget(["order/pay"], { maxKeys: 1 })).keys, ["order/pay"]);
});

test("a hint names the call and no command", async (t) => {
  const { store } = fakeStore(t);
  await store.once("order/ship").run(() => {});

  await assert.rejects(store.forget(["order"], { maxKeys: 9 }), /"order\/" to `store.forget`/);
});

test("both kinds of forget erase kept output", async (t) => {
  for (const erase of [
    (store) => store.forget(["sales"], { maxKeys: 2 }),
    (store) => store.once("sales/created_at").forget({ force: true }),
  ]) {
    const { store } = fakeStore(t);
    const isStored = async () =>
      JSON.stringify(await store.lock("sales/created_at/=output").inspect()).includes("disk");
    await runFailingBatch(store, "sales");
    assert.equal(await isStored(), true);

    await erase(store);

    assert.equal(await isStored(), false);
  }
});

test("show reads a key, a batch and a folder", async (t) => {
  const { store } = fakeStore(t);
  const output = "RangeError: the disk is full";
  const failed = "night/sales/created_at";
  await runFailingBatch(store, "night/sales");
  await store.once("night/publish").run(() => ({ in_cents: 7 }));

  const batch = { ...(await store.each("night/sales").inspect()), itemOutputs: { [failed]: output } };
  assert.deepEqual(await store.show(failed), { ...(await store.once(failed).inspect()), output });
  assert.deepEqual(await store.show("night/sales"), batch);
  assert.deepEqual(await store.show("night/"), {
    prefix: "night",
    steps: [batch, await store.once("night/publish").inspect()],
  });
  assert.equal((await store.show("typo")).state, "absent");
  await assert.rejects(store.show(undefined), withCode("InvalidName"));
});

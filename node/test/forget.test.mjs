import assert from "node:assert/strict";
import { test } from "node:test";
import { fakeStore, never, withCode } from "./support.mjs";

function fail() {
  throw new Error("declined");
}

test("a key and scheduled work run again after their success is forgotten", async (t) => {
  const { store } = fakeStore(t);

  for (const once of [store.once("pay/1"), store.oncePer("nightly", "3650d", { timezone: "UTC" })]) {
    await once.run(() => ({ in_cents: 5 }));
    const erased = await once.forget({ force: true, reason: "refunded", by: "ana" });

    assert.deepEqual([erased.result, erased.attempts], [{ in_cents: 5 }, 0]);
    assert.ok(erased.at instanceof Date);
    const { ended, reason, by } = (await once.inspect()).history.at(-1);
    assert.deepEqual([ended, reason, by], ["forgotten", "refunded", "ana"]);
    assert.equal(await once.run(() => "again"), "again");
  }
});

test("a key that was given up gets new attempts", async (t) => {
  const once = fakeStore(t).store.once("pay/1", { maxAttempts: 1 });
  await assert.rejects(once.run(fail), /declined/);
  await assert.rejects(once.run(never), withCode("GaveUp"));

  assert.deepEqual(await once.forget({ force: true }), { attempts: 1 });
  assert.equal(await once.run(({ attempt }) => attempt), 1);
});

test("only the success that the caller means is erased", async (t) => {
  const once = fakeStore(t).store.once("pay/1");
  await assert.rejects(once.forget({ force: true }), withCode("NotHeld"));
  const token = await once.run((run) => run.token);

  for (const options of [undefined, {}, { force: false }, { expect: Number.NaN, force: true }]) {
    await assert.rejects(once.forget(options), withCode("InvalidOptions"));
  }
  await assert.rejects(once.forget({ expect: token + 1, force: true }), withCode("TokenMismatch"));
  assert.equal(await once.run(never), token);
  assert.equal((await once.forget({ expect: token })).token, token);
});

test("neither a batch nor its plan can be forgotten", async (t) => {
  const { store } = fakeStore(t);
  await store.each("import").run(["a", "b"], () => {});

  await assert.rejects(store.once("import").forget({ force: true }), withCode("NotHeld", /is a batch/));
  await assert.rejects(store.once("import/=batch").forget({ force: true }), withCode("InvalidName"));
  assert.equal((await store.each("import").run(["a", "b"], never)).done, 2);
});

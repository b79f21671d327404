// When work counts as ended, if it returns before all that it has begun.
import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout } from "node:timers/promises";
import { open } from "leaselock";
import { lastHold, never, withCode } from "./support.mjs";

const underLock = {
  run: (store, work) => store.lock("a").run(work),
  lead: (store, work) => store.election("a").lead(work),
};

for (const [method, run] of Object.entries(underLock)) {
  test(`${method} holds the lock until an array of promises has settled`, async () => {
    const store = open("memory:///");
    let wasHeld;
    const slowPart = async (guard) => {
      await setTimeout(20);
      wasHeld = guard.isHeld;
    };

    await assert.rejects(
      run(store, (guard) => [Promise.reject(new RangeError()), slowPart(guard)]),
      RangeError,
    );

    assert.equal(wasHeld, true);
    assert.deepEqual(await lastHold(store.lock("a")), { ended: "failed", reason: "RangeError" });
  });

  test(`${method} refuses a generator, whose code would run without the lock`, async () => {
    const store = open("memory:///");
    async function* rows() {}

    await assert.rejects(run(store, rows), withCode("InvalidOptions", /generator function/));
    await assert.rejects(
      run(store, () => rows()),
      withCode("InvalidOptions", /returned a generator/),
    );
  });

  test(`${method} leaves a promise in an object, and a lazy query, to its caller`, async () => {
    for (const result of [{ closed: new Promise(() => {}) }, [thenable(never)]]) {
      assert.equal(await run(open("memory:///"), () => result), result);
    }
  });
}

/** A query that begins only when it is awaited. */
function thenable(execute) {
  // biome-ignore lint/suspicious/noThenProperty: this is what the test is about.
  return { then: (resolve, reject) => Promise.resolve().then(execute).then(resolve, reject) };
}

test("an item is not done while its result has a lazy query or a nested promise", async () => {
  const fail = () => Promise.reject(new RangeError());
  const works = [() => [thenable(fail)], () => [[fail()]], () => ({ uploads: [fail()] })];

  const batch = open("memory:///")
    .each("job")
    .run(works.keys(), (index) => works[index]());

  await assert.rejects(batch, withCode("ItemsFailed", /3 of 3 items/));
});

test("work is done even if its result throws when it is looked at", async () => {
  const once = open("memory:///").once("a");
  const strict = new Proxy({}, { get: (_, name) => (name === "then" ? undefined : assert.fail("no such field")) });

  await assert.rejects(
    once.run(() => strict),
    withCode("ResultMissing"),
  );
  await assert.rejects(once.run(never), withCode("ResultMissing"));
});

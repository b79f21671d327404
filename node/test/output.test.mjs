// Tests the `keepOutput` option, which stores an error's message.
import assert from "node:assert/strict";
import { test } from "node:test";
import { ItemsFailedError, open } from "leaselock";
import { directory } from "./support.mjs";

function fail() {
  throw new RangeError("the disk is full");
}

test("the message of an error is stored only on request", async (t) => {
  for (const keepOutput of [undefined, true]) {
    const store = open(directory(t));
    await assert.rejects(store.once("once", { keepOutput }).run(fail), RangeError);
    await assert.rejects(store.oncePer("per", "3650d", { timezone: "UTC", keepOutput }).run(fail), RangeError);
    await assert.rejects(store.each("keys", { keepOutput }).run(["a"], fail), ItemsFailedError);

    for (const key of ["once", "per", "keys/a"]) {
      const { token } = (await store.once(key).inspect()).history.at(-1);
      const { payload } = await store.lock(`${key}/=output`).inspect();
      assert.deepEqual(payload, keepOutput ? { token, text: "RangeError: the disk is full" } : null, key);
    }
  }
});

test("a thrown value without a text still frees the key", async (t) => {
  const once = open(directory(t)).once("a", { keepOutput: true });
  await assert.rejects(once.run(() => Promise.reject(Object.create(null))));
  assert.equal((await once.inspect()).state, "failed");
});

import assert from "node:assert/strict";
import { test } from "node:test";
import { open } from "leaselock";
import { never, withCode } from "./support.mjs";

test("a variable that nothing expanded is refused, but ordinary data passes", async () => {
  const store = open("memory:///");
  const key = "backup/$(date +%F)";
  await assert.rejects(store.once(key).run(never), withCode("InvalidName", /trustKey/));
  await assert.rejects(store.each(key).run(["a"], never), withCode("InvalidName", /trustKey/));
  assert.throws(() => open("memory:///$STAGE"), withCode("InvalidUrl", /%24/));

  assert.equal(await store.once("deploy/$LATEST/Order{id=7}").run(() => 1), 1);
});

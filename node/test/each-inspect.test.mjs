// Tests the details that `Each.inspect` gives of running and failed items.
import assert from "node:assert/strict";
import { test } from "node:test";
import { ItemsFailedError, open } from "leaselock";

test("inspect has start times, last lines and the number not started", async () => {
  const each = open("memory:///").each("job", { keepOutput: true, maxAttempts: 1 });
  const seen = [];
  const work = async (item) => {
    if (item === "a") throw new RangeError("no currency");
    seen.push(await each.inspect());
  };
  await assert.rejects(each.run(["a", "b", "c"], work), ItemsFailedError);

  assert.equal(seen[0].notStarted, 1);
  assert.ok(seen[0].running[0].startedAt instanceof Date);
  assert.match(seen[0].failures[0].lastLine, /no currency/);
});

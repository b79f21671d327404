// Tests lists that are too large, and values that come from a file with a byte order mark.
import assert from "node:assert/strict";
import { test } from "node:test";
import { open } from "leaselock";
import { never } from "./support.mjs";

function* endless(item) {
  for (;;) yield item;
}

test("an endless list is refused", async () => {
  for (const item of ["a", "a".repeat(100_000)]) {
    await assert.rejects(open("memory:///").each("job").run(endless(item), never), { code: "InvalidOptions" });
  }
});

test("an item over the limit is refused", async () => {
  const items = ["a", "a".repeat(2 ** 20 + 1)];
  await assert.rejects(open("memory:///").each("job").run(items, never), { code: "InvalidName" });
});

test("a fingerprint is the same with a mark", async () => {
  const store = open("memory:///");
  await store.once("k", { fingerprint: { cents: 5 } }).run(() => 1);
  for (const fingerprint of ['\ufeff{"cents": 5}', Buffer.from('\ufeff{"cents": 5}')]) {
    assert.equal(await store.once("k", { fingerprint }).run(never), 1);
  }
});

test("a holder id may come from a marked file", async () => {
  const lock = open("memory:///").lock("x", { ttlMs: 600_000, autoRenew: false });
  const { holder } = await (await lock.acquire()).detach();
  await lock.releaseDetached(`\ufeff${holder}\r\n`);
  assert.equal((await lock.inspect()).state, "free");
});

import assert from "node:assert/strict";
import { test } from "node:test";
import { open, Quorum } from "leaselock";
import { directory, withCode } from "./support.mjs";

/** User data. Its keys must not be converted to camel case, nor its timestamps to dates. */
const DATA = { paid_at: "2026-01-01T00:00:00Z", from: "me" };

test("a lock shows its holders and its history, with names in camel case and times as dates", async () => {
  const lock = open("memory:///").writeLock("a", { ttlMs: 60_000, owner: "me", payload: DATA });
  assert.equal((await lock.inspect()).state, "absent");

  const { token, held } = await lock.run(async ({ token }) => ({ token, held: await lock.inspect() }));
  const { state, history } = await lock.inspect();

  assert.deepEqual(held, { ...held, name: "a", kind: "rwlock", state: "held", token, payload: DATA });
  const [holder] = held.holders;
  assert.deepEqual([holder.mode, holder.ttlMs, holder.owner.pid], ["exclusive", 60_000, process.pid]);
  assert.deepEqual([state, history.length, history[0].ended], ["free", 1, "released"]);
  for (const time of [holder.acquiredAt, holder.expiresAt, held.lastModified, history[0].from, history[0].to]) {
    assert.ok(time instanceof Date && time.getTime() > 0);
  }
});

test("a key shows its attempts and its result", async () => {
  const once = open("memory:///").once("a", { retentionMs: 3_600_000 });

  await assert.rejects(once.run(JSON.parse));
  const failed = await once.inspect();
  await once.run(() => DATA);
  const { state, done } = await once.inspect();

  assert.deepEqual([failed.state, failed.attempts], ["failed", 1]);
  assert.deepEqual([state, done.result, done.retentionMs], ["done", DATA, 3_600_000]);
  assert.ok(done.at instanceof Date);
});

test("a lock with several records says how to inspect them", async (t) => {
  const stores = [1, 2, 3].map(() => open(directory(t)));
  const quorum = new Quorum(stores);

  await assert.rejects(stores[0].lockAll(["a", "b"]).inspect(), withCode("InvalidOptions", /store\.lock\(name\)/));
  await assert.rejects(quorum.lock("a").inspect(), withCode("InvalidOptions", /quorum\.inspect\(name\)/));
  const info = await quorum.lock("a", { owner: "me" }).run(() => quorum.inspect("a"));

  assert.deepEqual([info.state, info.holder.owner.label], ["held", "me"]);
  assert.deepEqual(
    info.members.map(({ url }) => url),
    stores.map(({ url }) => url),
  );
});

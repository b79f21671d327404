import assert from "node:assert/strict";
import { test } from "node:test";
import { fakeStore, withCode } from "./support.mjs";

test("status says why a scheduled job is failing, until it is retired", async (t) => {
  const { store } = fakeStore(t);
  const report = store.oncePer("etl/report", "3650d", { timezone: "UTC" });
  await assert.rejects(report.run(() => null.length));

  const { ok, jobs } = await store.status(["etl/"], { graceMs: 1000 });

  assert.deepEqual([ok, jobs.length, jobs[0].name, jobs[0].health], [false, 1, "etl/report", "failing"]);
  assert.match(jobs[0].why, /^TypeError on /);
  assert.ok(jobs[0].periods[0].start instanceof Date);
  assert.deepEqual([jobs[0].nextDueAt, jobs[0].waitingFor], [jobs[0].periods[0].start, []]);

  await store.retire("etl/report");
  assert.deepEqual(await store.status(), { ok: false, jobs: [], locks: [] });
  await assert.rejects(store.retire("etl/report"), withCode("NotHeld"));
});

test("a job without a schedule is judged by an age", async (t) => {
  const { store } = fakeStore(t);
  await store.lock("deploy").run(() => {});

  assert.equal((await store.status(["deploy"], { succeededWithinMs: 3_600_000 })).ok, true);
  await assert.rejects(store.status(["deploy"]), withCode("InvalidOptions"));
  await assert.rejects(store.status("deploy"), withCode("InvalidOptions"));
});

test("status checks named locks and elections", async (t) => {
  const { store } = fakeStore(t);
  const options = { heldAtMostMs: { my_orders: 7_200_000 }, hasLeader: ["svc"] };

  const { ok, jobs, locks } = await store.lock("my_orders").run(() => store.status([], options));

  assert.deepEqual([ok, jobs], [false, []]);
  assert.deepEqual(
    locks.map((lock) => [lock.name, lock.health, lock.heldAtMostMs]),
    [
      ["svc", "absent", null],
      ["my_orders", "held", 7_200_000],
    ],
  );
  for (const mistake of [{ hasLeader: "svc" }, { heldAtMostMs: 1000 }, { heldAtMostMs: { my_orders: "2h" } }]) {
    await assert.rejects(store.status([], mistake), withCode("InvalidOptions"));
  }
});

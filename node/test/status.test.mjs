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

  await store.retire("etl/report");
  assert.deepEqual(await store.status(), { ok: false, jobs: [] });
  await assert.rejects(store.retire("etl/report"), withCode("NotHeld"));
});

test("a job without a schedule is judged by an age", async (t) => {
  const { store } = fakeStore(t);
  await store.lock("deploy").run(() => {});

  assert.equal((await store.status(["deploy"], { succeededWithinMs: 3_600_000 })).ok, true);
  await assert.rejects(store.status(["deploy"]), withCode("InvalidOptions"));
  await assert.rejects(store.status("deploy"), withCode("InvalidOptions"));
});

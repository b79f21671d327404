import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { test } from "node:test";
import { setTimeout } from "node:timers/promises";
import { promisify } from "node:util";
import { LostError, open } from "leaselock";
import { aborted, fakeStore, never, twoProcesses, until, withCode } from "./support.mjs";

test("one candidate leads at a time, and others see who", async (t) => {
  const [one, other] = twoProcesses(t);
  const standby = other.election("cron");
  assert.equal(await standby.leader(), null);

  const term = await one.election("cron", { owner: "one", payload: { base_url: "a" } }).lead(async ({ token }) => {
    const leader = await standby.leader();
    assert.deepEqual([leader.term, leader.owner.label, leader.payload], [token, "one", { base_url: "a" }]);
    assert.ok(leader.since instanceof Date);
    assert.equal((await standby.inspect()).state, "held");
    await assert.rejects(standby.lead(never, { timeoutMs: 0 }), withCode("Busy"));
    return token;
  });

  assert.ok((await standby.lead(({ token }) => token)) > term);
});

test("after a loss, lead waits for the work and campaigns again, however the work ends", async (t) => {
  const fake = fakeStore(t);
  const endings = [({ check }) => check(), () => "gave up", () => Promise.reject(new Error("cancelled"))];
  const events = [];

  const result = await fake.store.election("cron").lead(async (guard) => {
    events.push("begins");
    const end = endings.shift();
    if (!end) return "done";
    await fake.loseLease("cron");
    events.push(await setTimeout(20, "ends"));
    return end(guard);
  });

  assert.equal(result, "done");
  assert.equal(events.join(" "), "begins ends begins ends begins ends begins");
});

test("an error of a leader's work ends lead, even the loss of another lock", async () => {
  const election = open("memory:///").election("cron");
  const lost = new LostError("another lock");

  await assert.rejects(
    election.lead(() => Promise.reject(lost)),
    (error) => error === lost,
  );

  assert.equal((await election.inspect()).history.at(-1).ended, "failed");
});

test("an abort ends a campaign at once, but a leader leads until its work has ended", async (t) => {
  const [one, other] = twoProcesses(t);
  const controller = new AbortController();
  const options = { signal: controller.signal };

  const result = await one.election("cron").lead(async ({ signal, token }) => {
    const standby = other.election("cron").lead(never, { ...options, timeoutMs: 600_000 });
    controller.abort();
    await assert.rejects(standby, { name: "AbortError" });
    await aborted(signal);
    return (await other.election("cron").leader()).term === token;
  }, options);

  assert.equal(result, true);
  assert.equal(await other.election("cron").leader(), null);
});

test("a loss during a shutdown is reported, and a shutdown of the store ends lead", async (t) => {
  const fake = fakeStore(t);
  const controller = new AbortController();
  const loseAfterAbort = async () => {
    controller.abort();
    await fake.loseLease("cron");
  };

  await assert.rejects(fake.store.election("cron").lead(loseAfterAbort, { signal: controller.signal }), LostError);
  await assert.rejects(
    fake.store.election("cron").lead(() => fake.store.shutdown()),
    withCode("ShutDown"),
  );
});

test("a candidate waits through an outage that would end the wait for a lock", async (t) => {
  const fake = fakeStore(t, { skipWaits: false });
  await fake.store.election("cron").lead(() => {});
  fake.startOutage();
  let hasLockGivenUp = false;

  const campaign = fake.store.election("cron").lead(() => "elected");
  const lock = assert.rejects(fake.store.lock("a").run(never), withCode("Unavailable")).finally(() => {
    hasLockGivenUp = true;
  });
  await until(() => fake.advance(10_000).then(() => hasLockGivenUp));
  await lock;
  await fake.advance(60_000);
  fake.endOutage();
  await fake.advance(60_000);

  assert.equal(await campaign, "elected");
});

test("observe yields each change, until an abort or a shutdown", async (t) => {
  const [one, other] = twoProcesses(t);
  const controller = new AbortController();
  const changes = other.election("cron").observe({ signal: controller.signal });
  const next = async () => (await changes.next()).value;

  assert.equal(await next(), null);
  await one.election("cron", { payload: 1 }).lead(async ({ token, setPayload }) => {
    assert.equal((await next()).term, token);
    await setPayload(2);
    assert.equal((await next()).payload, 2);
  });
  assert.equal(await next(), null);

  const pending = next();
  controller.abort();
  await assert.rejects(pending, { name: "AbortError" });

  const untilShutdown = other.election("cron").observe();
  await untilShutdown.next();
  await other.shutdown();
  assert.equal((await untilShutdown.next()).done, true);
});

test("a leader that only waits keeps its process alive, and lets it end afterwards", async () => {
  // The timer is unref'd, so it only fires if the election keeps the process alive.
  const program = `
    const { open } = require("leaselock");
    const store = open("memory:///");
    (async () => {
      for await (const leader of store.election("cron").observe()) break;
      await store.election("cron").run(async ({ signal }) => {
        setTimeout(() => store.shutdown(), 300).unref();
        await new Promise((resolve) => signal.addEventListener("abort", resolve));
        console.log("was told");
      });
    })().catch((error) => console.log(error.code));
  `;

  const options = { cwd: new URL("..", import.meta.url), timeout: 120_000 };
  const { stdout } = await promisify(execFile)(process.execPath, ["--eval", program], options);

  assert.equal(stdout, "was told\nLost\n");
});

test("a leader whose work failed leaves the lock to others for a polling interval", async (t) => {
  const election = fakeStore(t).store.election("cron");
  await assert.rejects(
    election.lead(() => Promise.reject(new RangeError())),
    RangeError,
  );

  await election.lead(() => {});

  const [failed, next] = (await election.inspect()).history;
  assert.ok(next.from - failed.to >= 4900, `${next.from - failed.to} ms`);
});

// Tests that every option takes effect on every primitive, so that the binding can't silently drop one.
//
// Detailed behaviour is tested in tests/it/primitives/options.rs. Other files test `keepOutput`, `permits`, `timezone`,
// `maxFailures` and the per-call options.
import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout } from "node:timers/promises";
import { Quorum } from "leaselock";
import { fakeStore, never, until, withCode } from "./support.mjs";

const NAME = "job/a";

/** Long enough that a host stall is negligible in comparison. */
const LONG = 600_000;

const LOCKS = {
  lock: (store, options) => store.lock(NAME, options),
  readLock: (store, options) => store.readLock(NAME, options),
  writeLock: (store, options) => store.writeLock(NAME, options),
  semaphore: (store, options) => store.semaphore(NAME, 1, options),
  lockAll: (store, options) => store.lockAll([NAME], options),
  election: (store, options) => store.election(NAME, options),
  quorum: (store, options) => new Quorum([store]).lock(NAME, options),
};
const KEYS = {
  once: (store, options, key = NAME) => store.once(key, options),
  oncePer: (store, options, key = NAME) => store.oncePer(key, "3650d", { timezone: "UTC", ...options }),
};
const WITH_ONE_NAME = { ...LOCKS, ...KEYS };
/** The kinds that record a success. */
const RECORDING = [...Object.keys(KEYS), "each"];
const ALL = [...Object.keys(LOCKS), ...RECORDING];

/** For each option, a sample value and the kinds that reject it. Mirrors the table in docs/reference/options.md. */
const REFUSALS = {
  fair: [true, ["quorum", "election", ...RECORDING]],
  renewEveryMs: [1000, ["readLock", "semaphore"]],
  payload: [7, ["readLock", "semaphore", "lockAll", ...RECORDING]],
  autoRenew: [false, ALL.filter((kind) => kind !== "lock")],
};

function kindsWith(option) {
  const [, refusing] = REFUSALS[option];
  return ALL.filter((kind) => !refusing.includes(kind));
}

/**
 * Declares one test per kind, each with its own store. The timeout stops a test that hangs because an option had no
 * effect.
 */
function testEach(kinds, title, body) {
  for (const kind of kinds) test(`${kind}: ${title}`, { timeout: 60_000 }, (t) => body(kind, fakeStore(t)));
}

/** Calls `work(guard)` while holding `NAME` with a primitive of this `kind`. */
async function runAs(kind, store, options, work = () => {}) {
  if (kind === "each") return await store.each("job", options).run(["a"], (_, run) => work(run));
  return await WITH_ONE_NAME[kind](store, options).run(work);
}

async function runsWithoutWaiting(kind, store, options) {
  if (kind === "each") {
    const report = await store.each("job", options).run(["a"], () => {}, { wait: false });
    return report.open === 0;
  }
  try {
    await runAs(kind, store, { timeoutMs: 0, ...options });
    return true;
  } catch (error) {
    if (error.code === "Busy") return false;
    throw error;
  }
}

function failOnce(kind, store) {
  return assert.rejects(runAs(kind, store, {}, () => Promise.reject(new RangeError())));
}

/** Acquires a lock that blocks a primitive of this `kind`. */
function block(kind, store, options) {
  const rival = { readLock: "writeLock", writeLock: "writeLock", semaphore: "semaphore" }[kind] ?? "lock";
  return LOCKS[rival](store, options).acquire();
}

function record(fake) {
  return fake.otherProcess.lock(NAME).inspect();
}

/** Returns the current time on the fake store's clock. */
async function now(fake) {
  const clock = fake.otherProcess.lock("clock");
  return await clock.run(async () => (await clock.inspect()).lastModified);
}

for (const [option, [value, kinds]] of Object.entries(REFUSALS)) {
  testEach(kinds, `${option} is refused`, async (kind, fake) => {
    await assert.rejects(runAs(kind, fake.store, { [option]: value }), withCode("InvalidOptions", /cannot have/));
  });
}

testEach(ALL, "ttlMs, owner and note are in the record", async (kind, fake) => {
  await runAs(kind, fake.store, { ttlMs: LONG, owner: "ana", note: "import" }, async () => {
    const [{ ttlMs, owner }] = (await record(fake)).holders;
    assert.deepEqual([ttlMs, owner.label, owner.note], [LONG, "ana", "import"]);
  });
});

testEach(kindsWith("payload"), "payload is in the record", async (kind, fake) => {
  await runAs(kind, fake.store, { payload: { step: 3 } }, async () => {
    assert.deepEqual((await record(fake)).payload, { step: 3 });
  });
});

testEach(kindsWith("renewEveryMs"), "renewEveryMs sets the interval", async (kind, fake) => {
  await runAs(kind, fake.store, { ttlMs: LONG, renewEveryMs: 10_000 }, async () => {
    await fake.advance(60_000);
    assert.ok((await record(fake)).holders[0].renewals >= 5);
  });
});

testEach(["lock"], "the lease expires without autoRenew", async (kind, fake) => {
  const guard = await LOCKS[kind](fake.store, { ttlMs: LONG, autoRenew: false }).acquire();
  await fake.advance(LONG);
  assert.equal(guard.isHeld, false);
});

testEach(ALL, "maxHoldMs ends the lease", async (kind, fake) => {
  const wasHeld = [];
  const running = runAs(kind, fake.store, { ttlMs: LONG, maxHoldMs: 100_000 }, async (guard) => {
    wasHeld.push(guard.remainingMs > 0);
    await fake.advance(100_000);
    // Don't ask `isHeld`, or a batch would wait for the lease to expire and run the item again.
    wasHeld.push(guard.remainingMs > 0);
  });

  // Ignore the outcome. A lock rejects because of the loss, whereas keyed work that returns is still recorded as done.
  await Promise.allSettled([running]);
  assert.deepEqual(wasHeld, [true, false]);
});

// Readers, writers and semaphores aren't tested, because they always join the queue immediately.
testEach(["lock", "lockAll"], "a fair waiter joins the queue long before half of its TTL", async (kind, fake) => {
  const rival = await block(kind, fake.otherProcess);
  const waiter = runAs(kind, fake.store, { ttlMs: LONG, fair: true });
  await until(async () => (await record(fake)).waiters.length === 1);
  await rival.release();
  await waiter;
});

testEach(ALL, "without storeClock, a waiter does not take an expired lease immediately", async (kind, fake) => {
  await block(kind, fake.otherProcess, { maxHoldMs: 1000 });
  await fake.advance(LONG);
  assert.equal(await runsWithoutWaiting(kind, fake.store, { storeClock: false }), false);
  assert.equal(await runsWithoutWaiting(kind, fake.store), true);
});

// Only plain locks are ever handed off.
testEach(["lock"], "without localHandoff, the store shows each holder", async (kind, fake) => {
  const work = async ({ token }) => assert.equal((await record(fake)).holders[0].token, token);
  await Promise.all(Array.from({ length: 10 }, () => runAs(kind, fake.store, { localHandoff: false }, work)));
});

testEach(Object.keys(WITH_ONE_NAME), "timeoutMs ends the wait", async (kind, fake) => {
  await block(kind, fake.otherProcess);
  await assert.rejects(runAs(kind, fake.store, { timeoutMs: 0 }, never), withCode("Busy"));
});

testEach(["once", "each"], "a success ends with retentionMs", async (kind, fake) => {
  await runAs(kind, fake.store, { retentionMs: LONG });
  assert.equal((await record(fake)).state, "done");
  await fake.advance(2 * LONG);
  assert.equal((await record(fake)).state, "free");
});

testEach(RECORDING, "maxAttempts gives the work up", async (kind, fake) => {
  await failOnce(kind, fake.store);
  const code = kind === "each" ? "ItemsFailed" : "GaveUp";
  await assert.rejects(runAs(kind, fake.store, { maxAttempts: 1 }), withCode(code));
});

testEach(RECORDING, "retryAfterMs delays the next attempt", async (kind, fake) => {
  await failOnce(kind, fake.store);

  const retry = runAs(kind, fake.store, { retryAfterMs: LONG }).then(() => "ended");
  while (!(await Promise.race([retry, setTimeout(50)]))) await fake.advance(LONG / 10);

  const { history } = await record(fake);
  assert.ok(history.at(-1).from - history[0].to >= LONG);
});

testEach(RECORDING, "recordTimeoutMs sets how long a success is retried", async (kind, fake) => {
  const began = await now(fake);
  const running = runAs(kind, fake.store, { recordTimeoutMs: LONG }, () => fake.startOutage());
  await assert.rejects(running, withCode("Unconfirmed"));
  assert.ok((await now(fake)) - began >= LONG);
});

testEach(Object.keys(KEYS), "trustKey accepts a key with a missing value", async (kind, fake) => {
  await assert.rejects(KEYS[kind](fake.store, {}, "job/null").run(never), withCode("InvalidName"));
  assert.equal(await KEYS[kind](fake.store, { trustKey: true }, "job/null").run(() => 7), 7);
});

testEach(["each"], "trustKey accepts a prefix with a missing value", async (_, { store }) => {
  await assert.rejects(store.each("job/null").run(["a"], never), withCode("InvalidName"));
  assert.equal((await store.each("job/null", { trustKey: true }).run(["a"], () => {})).done, 1);
});

testEach(Object.keys(KEYS), "another fingerprint is refused", async (kind, fake) => {
  await runAs(kind, fake.store, { fingerprint: { cents: 5 } });
  await assert.rejects(runAs(kind, fake.store, { fingerprint: Buffer.from("6") }), withCode("FingerprintMismatch"));
});

testEach(Object.keys(KEYS), "a result passes through encode and decode", async (kind, fake) => {
  const codec = { encode: String, decode: BigInt };
  await runAs(kind, fake.store, codec, () => 7n);
  assert.equal(await runAs(kind, fake.store, codec, never), 7n);
});

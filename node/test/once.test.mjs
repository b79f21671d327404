import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { execFile } from "node:child_process";
import { createServer } from "node:http";
import { test } from "node:test";
import { setImmediate, setTimeout } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import { runInNewContext } from "node:vm";
import { FingerprintMismatchError, GaveUpError, LostError, open, ResultMissingError } from "leaselock";
import { directory, emulator, fakeStore, gate, never, twoProcesses, withCode } from "./support.mjs";

const DAY = 86_400_000;

/** Calls a function outside the current work's async context, as an unrelated request would. */
const outside = AsyncLocalStorage.snapshot();

const ends = async (once) => (await once.inspect()).history.map(({ ended }) => ended);

async function contend(stores) {
  let runs = 0;
  const pay = async () => ({ receipt: ++runs, at: await setTimeout(20, "shop") });
  const calls = stores.flatMap((store) => [1, 2, 3, 4].map(() => store.once("pay/1").run(pay)));

  assert.deepEqual(await Promise.all(calls), Array(calls.length).fill({ receipt: 1, at: "shop" }));
}

test("many callers run the work once and get its result", (t) => contend(twoProcesses(t)));

test("the same holds in a bucket", async (t) => {
  const store = emulator(t, "MINIO", { check: false });
  if (store) await contend([store]);
});

test("a failure reaches its caller, and the next attempt is told of it", async () => {
  const once = open("memory:///").once("pay/1");
  const declined = new RangeError("card 4242 was declined");

  await assert.rejects(
    once.run(() => Promise.reject(declined)),
    (error) => error === declined,
  );
  const seen = await once.run(({ key, attempt, previous, period, missedPeriods }) => {
    return [key, attempt, previous.ended, previous.reason, period, missedPeriods];
  });

  assert.deepEqual(seen, ["pay/1", 2, "failed", "RangeError", null, 0]);
});

test("a lock on the name of a key holds its work back, and is neither an attempt nor a success", async () => {
  const store = open("memory:///");
  const pause = await store.lock("pay/1").acquire();
  await assert.rejects(store.once("pay/1", { timeoutMs: 0 }).run(never), withCode("Busy"));
  await pause.release();

  assert.equal(await store.once("pay/1").run(({ attempt }) => attempt), 1);
  const { done } = await store.lock("pay/1").run(() => store.once("pay/1").inspect());
  assert.equal(done.result, 1);
  const { history } = await store.once("pay/1").inspect();
  assert.deepEqual(
    history.map(({ run }) => run),
    [undefined, true, undefined],
  );
});

test("a key is given up after maxAttempts, until a caller allows more", async () => {
  const store = open("memory:///");
  const once = store.once("import/1", { maxAttempts: 2 });
  for (const _ of [1, 2]) await assert.rejects(once.run(JSON.parse), SyntaxError);

  const error = await once.run(never).catch((error) => error);

  assert.ok(error instanceof GaveUpError);
  assert.deepEqual([error.attempts, error.lastFailure.reason], [2, "SyntaxError"]);
  assert.equal(await store.once("import/1", { maxAttempts: 3 }).run(({ attempt }) => attempt), 3);
});

test("retryAfterMs keeps a failed key busy", async (t) => {
  const fake = fakeStore(t);
  const once = fake.store.once("import/1", { retryAfterMs: DAY, timeoutMs: 0 });
  await assert.rejects(once.run(JSON.parse), SyntaxError);

  await assert.rejects(once.run(never), withCode("Busy", /may be retried/));
  await fake.advance(1.1 * DAY);
  assert.equal(await once.run(() => 1), 1);
});

test("a result counts for retentionMs", async (t) => {
  const fake = fakeStore(t);
  const once = fake.store.once("rates", { retentionMs: 30 * DAY });

  assert.equal(await once.run(() => 1), 1);
  await fake.advance(29 * DAY);
  assert.equal(await once.run(() => 2), 1);
  await fake.advance(2 * DAY);
  assert.equal(await once.run(() => 3), 3);
});

test("a waiter times out or is aborted without running the work", async (t) => {
  const [one, other] = twoProcesses(t);
  const controller = new AbortController();

  await one.once("a", { owner: "first" }).run(async () => {
    const once = other.once("a");
    await outside(async () => {
      await assert.rejects(once.run(never, { timeoutMs: 0 }), withCode("Busy", /being run by first/));
      const waiting = once.run(never, { signal: controller.signal });
      await setImmediate();
      controller.abort();
      await assert.rejects(waiting, (error) => error === controller.signal.reason);
    });
  });

  await assert.rejects(other.once("b").run(never, { signal: controller.signal }), { name: "AbortError" });
  assert.equal((await other.once("b").inspect()).state, "absent");
});

test("a grant that an abort has kept from the work is no attempt", async () => {
  const store = open("memory:///");
  const blockLoop = () => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 50);

  // Try to abort between the grant and the start of the work. A call takes a few turns of the event loop, so vary the
  // number of turns before the abort until we hit that window. Block on each turn to give the store time to respond.
  for (let index = 0, hasMetGrant = false; !hasMetGrant; index++) {
    assert.ok(index < 500, "no abort has come just after a grant");
    const once = store.once(`job/${index}`, { maxAttempts: 1 });
    const controller = new AbortController();
    const first = once.run(({ attempt }) => attempt, { signal: controller.signal }).catch(() => {});
    for (let turn = 0; turn < index % 5; turn++) {
      blockLoop();
      await setImmediate();
    }
    blockLoop();
    controller.abort();
    await first;

    assert.equal(await once.run(({ attempt }) => attempt), 1);
    hasMetGrant = (await ends(once)).includes("abandoned");
  }
});

test("after an abort the key stays held until the work has ended, and work that returns is done", async (t) => {
  const [one, other] = twoProcesses(t);
  const controller = new AbortController();
  const [begun, mayReturn] = [gate(), gate()];
  const work = async ({ signal }) => {
    begun.open(signal);
    return await mayReturn;
  };

  const running = one.once("pay/1").run(work, { signal: controller.signal });
  const signal = await begun;
  controller.abort();
  assert.equal(signal.reason, controller.signal.reason);
  await assert.rejects(other.once("pay/1").run(never, { timeoutMs: 0 }), withCode("Busy"));
  mayReturn.open("receipt");

  assert.equal(await running, "receipt");
  assert.equal(await other.once("pay/1").run(never), "receipt");
});

test("work that an abort has stopped counts as interrupted", async () => {
  const once = open("memory:///").once("a");
  const controller = new AbortController();
  const work = ({ check }) => {
    controller.abort();
    check();
  };

  await assert.rejects(once.run(work, { signal: controller.signal }), { name: "AbortError" });

  assert.deepEqual(await ends(once), ["interrupted"]);
  assert.equal(await once.run(() => 2), 2);
});

test("work that a loss has stopped rejects with LostError, and only when it has ended", async (t) => {
  const fake = fakeStore(t);
  let hasCleanedUp = false;
  const work = async ({ signal }) => {
    try {
      await Promise.all([setTimeout(DAY, null, { signal }), fake.loseLease("a")]);
    } finally {
      hasCleanedUp = await setTimeout(20, true);
    }
  };

  await assert.rejects(fake.store.once("a").run(work), (error) => error instanceof LostError && !("result" in error));

  assert.ok(hasCleanedUp);
  assert.equal(await fake.store.once("a").run(({ attempt }) => attempt), 2);
});

test("work that returns after a loss is recorded, unless another attempt came first", async (t) => {
  const fake = fakeStore(t);
  const late = (key, meanwhile) => async () => {
    await fake.loseLease(key);
    await meanwhile?.();
    return "late";
  };

  assert.equal(await fake.store.once("a").run(late("a")), "late");
  assert.equal(await fake.otherProcess.once("a").run(never), "late");

  const overtake = () => fake.otherProcess.once("b").run(() => "first");
  await assert.rejects(fake.store.once("b").run(late("b", overtake)), { code: "Lost", result: "late" });
  assert.equal(await fake.store.once("b").run(never), "first");
});

test("a success that an outage has kept from the store is recorded by the next call", async (t) => {
  const fake = fakeStore(t);
  const work = () => {
    fake.startOutage();
    return 7;
  };

  await assert.rejects(fake.store.once("a", { recordTimeoutMs: 1000 }).run(work), { code: "Unconfirmed", result: 7 });
  fake.endOutage();

  assert.equal(await fake.store.once("a").run(never), 7);
  assert.equal(await fake.otherProcess.once("a").run(never), 7);
});

test("a shutdown of the store lets running work be recorded", async (t) => {
  const [one, other] = twoProcesses(t);

  assert.equal(await one.once("a").run(() => one.shutdown().then(() => 7)), 7);
  assert.equal(await other.once("a").run(never), 7);
});

test("a nested call of the same key is an error, through any handle of the store", async (t) => {
  const [one, other] = twoProcesses(t);
  const elsewhere = open("memory:///");

  const result = await one.once("a").run(async () => {
    await setTimeout(1);
    await assert.rejects(one.once("a").run(never), withCode("Deadlock", /"a" asks for that name again/));
    await other.once("b").run(() => assert.rejects(other.once("a").run(never), withCode("Deadlock")));
    return await elsewhere.once("a").run(() => "another store");
  });

  assert.equal(result, "another store");
});

test("what the work has left behind may call its key afterwards", async () => {
  const once = open("memory:///").once("a");
  const finished = gate();
  let later;

  await once.run(() => {
    later = finished.then(() => once.run(never));
    return 1;
  });
  finished.open();

  assert.equal(await later, 1);
});

test("the work sees its caller's AsyncLocalStorage after a wait", async (t) => {
  const fake = fakeStore(t);
  const request = new AsyncLocalStorage();
  const [begun, mayFail] = [gate(), gate()];
  const first = fake.otherProcess.once("a").run(async () => {
    begun.open();
    throw await mayFail;
  });
  await begun;

  const second = request.run("request 2", () => fake.store.once("a").run(() => request.getStore()));
  await fake.advance(1000);
  mayFail.open(new Error("declined"));

  await assert.rejects(first, /declined/);
  assert.equal(await second, "request 2");
});

test("plain data of any realm comes back, without what is undefined", async () => {
  const store = open("memory:///");
  const numbers = [0, -0, -1.5, 0.1 + 0.2, 1e21, 5e-324, 2 ** 53, 2 ** 63, -(2 ** 63), 2 ** 64, Number.MAX_VALUE];
  const cases = [
    [undefined, null],
    [false, false],
    ["", ""],
    [numbers, numbers],
    [{ "Zoë 😀": '"\n\u2028 9007199254740993' }, { "Zoë 😀": '"\n\u2028 9007199254740993' }],
    [{ ETag: "1", VersionId: undefined }, { ETag: "1" }],
    [[undefined], [null]],
    [runInNewContext("({ list: [{ a: 1 }] })"), { list: [{ a: 1 }] }],
    [Object.assign(Object.create(null), { a: 1 }), { a: 1 }],
    [JSON.parse('{"__proto__":{"a":1}}'), JSON.parse('{"__proto__":{"a":1}}')],
  ];

  for (const [index, [result, stored]] of cases.entries()) {
    assert.deepEqual(await store.once(`a/${index}`).run(() => result), stored);
    assert.deepEqual(await store.once(`a/${index}`).run(never), stored);
  }
});

test("a result comes back with its members in their order, also from another process", async (t) => {
  const [one, other] = twoProcesses(t);
  const result = { rows: 7, bytes: 900, parts: [{ to: "b", from: "a", 10: 1, 9: { z: null, Z: 0.1 } }] };
  const codec = { encode: (map) => Object.fromEntries(map), decode: (members) => new Map(Object.entries(members)) };

  await one.once("plain").run(() => result);
  await one.once("coded", codec).run(() => new Map(Object.entries(result)));

  for (const store of [one, other]) {
    assert.equal(JSON.stringify(await store.once("plain").run(never)), JSON.stringify(result));
    assert.deepEqual([...(await store.once("coded", codec).run(never))], Object.entries(result));
  }
});

test("the first caller gets what a later one would", async (t) => {
  const { store } = fakeStore(t);
  const rows = Object.assign([undefined], { count: 1 });
  const result = Object.assign(Object.create(null), { rows, note: undefined, [Symbol.iterator]: 1 });

  for (const once of [store.once("a"), store.oncePer("b", DECADE, { timezone: "UTC" })]) {
    assert.deepEqual(await once.run(() => result), { rows: [null] });
    assert.deepEqual(await once.run(never), { rows: [null] });
  }
});

test("a result that would not come back is missing, but its work is done", async () => {
  const store = open("memory:///");
  const circle = {};
  circle.self = circle;
  const draft = Proxy.revocable({}, {});
  draft.revoke();
  const cases = [
    [{ paid: [{ by: new Set() }] }, /result\.paid\[0\]\.by is an instance of Set.*encode and decode/],
    [new Map(), /result is an instance of Map/],
    [new (class Receipt {})(), /instance of Receipt/],
    [Object.create(Object.assign(Object.create(null), { inherited: 1 })), /instance of a class/],
    [Buffer.from("a"), /instance of Buffer/],
    [[Number.NaN], /result\[0\] is NaN/],
    [1n, /is a bigint/],
    [{ toJSON: () => 1 }, /toJSON is a function/],
    ["\ud83d", /lone surrogate/],
    [{ "\ud83d": 1 }, /was not stored/],
    [{ order: draft.proxy }, /conversion threw/],
    [circle, /contains itself/],
    [JSON.parse(`${"[".repeat(150)}${"]".repeat(150)}`), /was not stored/],
    ["x".repeat(65_536), /over the 65536 allowed/],
    [Object.defineProperty({}, "a", { enumerable: true, get: () => assert.fail("secret") }), /conversion threw/],
  ];

  for (const [index, [result, reason]] of cases.entries()) {
    const once = store.once(`a/${index}`);
    const first = await once.run(() => result).catch((error) => error);
    const second = await once.run(never).catch((error) => error);

    assert.ok(first instanceof ResultMissingError && first.result === result, `case ${index}: ${first}`);
    assert.ok(second instanceof ResultMissingError && !("result" in second), `case ${index}: ${second}`);
    assert.match(second.message, reason);
    assert.doesNotMatch(second.message, /secret/);
  }
});

test("encode and decode store other results", async () => {
  const store = open("memory:///");
  const codec = { encode: (date) => date.toISOString(), decode: (text) => new Date(text) };
  const date = new Date(0);

  assert.equal(await store.once("a", codec).run(() => date), date);
  assert.deepEqual(await store.once("a", codec).run(never), date);
  assert.equal(await store.once("a").run(never), "1970-01-01T00:00:00.000Z");

  const error = await store
    .once("b", codec)
    .run(() => 5)
    .catch((error) => error);
  assert.ok(error instanceof ResultMissingError && error.cause instanceof TypeError && error.result === 5);
  assert.deepEqual(await ends(store.once("b")), ["finished"]);
});

test("a result that a new decode refuses is missing, and no failure of the work", async () => {
  const store = open("memory:///");
  await store.once("a").run(() => ({ id: 7 }));
  await store.oncePer("b", "3650d", { timezone: "UTC" }).run(() => ({ id: 7 }));

  const read = (receipt) => receipt.amount.cents;
  for (const decode of [read, async (receipt) => read(receipt)]) {
    const codec = { encode: String, decode };
    const isMissing = (error) => error instanceof ResultMissingError && error.cause instanceof TypeError;
    await assert.rejects(store.once("a", codec).run(never), isMissing);
    assert.equal(await store.oncePer("b", "3650d", { ...codec, timezone: "UTC" }).run(never), undefined);
  }
});

test("work that hands back promises or a generator is not done until they are", async () => {
  const once = open("memory:///").once("a");
  let hasSlowPartEnded = false;
  const slowPart = async () => {
    hasSlowPartEnded = await setTimeout(20, true);
  };
  function* lazy() {}

  await assert.rejects(
    once.run(() => [Promise.reject(new Error("upload failed")), slowPart()]),
    /upload failed/,
  );
  assert.ok(hasSlowPartEnded);
  await assert.rejects(
    once.run(() => lazy()),
    withCode("InvalidOptions", /returned a generator/),
  );
  await assert.rejects(once.run(lazy), withCode("InvalidOptions", /generator function/));

  assert.deepEqual(await ends(once), ["failed", "failed"]);
});

async function digest(fingerprint) {
  const once = open("memory:///").once("a", { fingerprint });
  await once.run(() => {});
  return (await once.inspect()).done.fingerprint;
}

test("another request under the same key is refused", async () => {
  const store = open("memory:///");
  const order = { to: "Zoë", cents: 999 };
  const once = store.once("pay/1", { fingerprint: order });
  order.cents = 5;

  assert.equal(await once.run(() => "receipt"), "receipt");
  assert.equal(await store.once("pay/1", { fingerprint: { cents: 999, to: "Zoë" } }).run(never), "receipt");
  await assert.rejects(store.once("pay/1", { fingerprint: order }).run(never), FingerprintMismatchError);
});

test("equal requests have one fingerprint, and different ones do not", async () => {
  class Order {
    cents = 5;
  }
  const groups = [
    [{ cents: 5 }, { cents: 5n, note: undefined }, new Order(), '{ "cents": 5.0 }', Buffer.from('{"cents":5}')],
    [{ at: new Date(0) }, { at: "1970-01-01T00:00:00.000Z" }, runInNewContext("({ at: new Date(0) })")],
    [
      { a: "\ud800", b: 1 },
      { b: 1, a: "\ud800" },
    ],
    ["", new Uint8Array()],
    ...[[2n ** 53n], [2n ** 53n + 1n], [1], ["1"], "\ud800", "\ud801", null, false, 0].map((request) => [request]),
  ];

  const digests = await Promise.all(groups.map(async (group) => new Set(await Promise.all(group.map(digest)))));

  for (const group of digests) assert.equal(group.size, 1);
  assert.equal(new Set(digests.flatMap((group) => [...group].filter(Boolean))).size, groups.length);
});

test("a fingerprint whose content JSON would lose is refused", () => {
  class Secretive {
    #cents = 5;
    cents = () => this.#cents;
  }
  const store = open("memory:///");

  for (const fingerprint of [
    new Map([["cents", 5]]),
    { items: new Set([1]) },
    { cents: Number.NaN },
    { at: new Date(Number.NaN) },
    new Secretive(),
    new (class {})(),
    () => 5,
    Promise.resolve(5),
    new ArrayBuffer(1),
  ]) {
    assert.throws(() => store.once("a", { fingerprint }), withCode("InvalidOptions", /option fingerprint/));
  }
});

test("the key of a scheduled run names its period", async () => {
  const store = open("memory:///");
  const describe = ({ name, key }) => [name, key];
  await store.oncePer("billing", "3650d", { timezone: "UTC" }).run((run) => {
    assert.deepEqual(describe(run), ["billing", `billing@${run.period.start / 1000}`]);
  });
  assert.deepEqual(await store.once("pay/7").run(describe), ["pay/7", "pay/7"]);
});

test("a key with an unfilled placeholder is refused, unless it is trusted", async () => {
  const store = open("memory:///");
  const key = "pay/{order.id}";
  await assert.rejects(store.once(key).run(never), withCode("InvalidName", /trustKey/));
  await assert.rejects(store.each(key).run(["a"], never), withCode("InvalidName", /trustKey/));
  assert.equal(await store.once(key, { trustKey: true }).run(() => 1), 1);
  assert.equal((await store.once(key).inspect()).state, "done");
});

test("a key that was made from a missing value is refused, unless it is trusted", async () => {
  const store = open("memory:///");

  for (const id of [undefined, null, Number.NaN, {}, Promise.resolve()]) {
    await assert.rejects(store.once(`pay/${id}`).run(never), withCode("InvalidName", /trustKey/));
  }
  for (const key of [undefined, 5, "pay/\ud800"]) assert.throws(() => store.once(key), withCode("InvalidName"));
  assert.equal(await store.once("migrations/not-null", { trustKey: true }).run(() => 1), 1);
});

test("wrong options are refused before the work", async () => {
  const store = open("memory:///");
  const same = (value) => value;

  for (const options of [
    { retention: 5 },
    { maxAttempts: 0 },
    { timezone: "UTC" },
    { encode: same },
    { decode: same },
    { encode: async (value) => value, decode: same },
  ]) {
    assert.throws(() => store.once("a", options), withCode("InvalidOptions"));
  }
  await assert.rejects(store.once("a", { retentionMs: 1 }).run(never), withCode("InvalidOptions"));
  await assert.rejects(store.once("a").run(Promise.resolve()), withCode("InvalidOptions", /not a promise/));
  assert.equal((await store.once("a").inspect()).state, "absent");
});

// Long enough that no period ends during a test.
const DECADE = "3650d";

test("work with a schedule runs once in each period, and is told of missed ones", async (t) => {
  const fake = fakeStore(t);
  const job = fake.store.oncePer("job", DECADE, { timezone: "Asia/Kolkata" });
  let period;

  await job.run((run) => {
    period = run.period;
  });
  await job.run(never);
  await fake.advance(3 * 3650 * DAY);

  assert.equal(period.end - period.start, 3650 * DAY);
  assert.match(period.start.toISOString(), /T18:30:00/);
  assert.equal(await job.run(({ missedPeriods }) => missedPeriods), 2);
  const start = new Date(period.start.getTime() + 3 * 3650 * DAY);
  const end = new Date(start.getTime() + 3650 * DAY);
  assert.deepEqual((await job.inspect()).period, { start, end, schedule: "3650d (Asia/Kolkata)", missed: 2 });
  await assert.rejects(fake.store.once("job").run(never), withCode("WrongKind"));
});

test("a retry on a host with other zone rules gets the same period", async (t) => {
  // These periods start in the winters of 2026, 2034 and 2041. Under the new zone rules, they start an hour earlier.
  const program = `
    const job = require("leaselock").open(process.argv[1]).oncePer("job", "2600d", { timezone: "America/Vancouver" });
    job.run(({ period }) => Promise.reject(period)).catch(({ start, end }) => console.log(start, end));
  `;
  const periodOn = async (release, url) => {
    const TZDIR = fileURLToPath(new URL(`../../tests/zones/${release}`, import.meta.url));
    const settings = { cwd: new URL("..", import.meta.url), env: { ...process.env, TZDIR } };
    return (await promisify(execFile)(process.execPath, ["-e", program, url], settings)).stdout;
  };

  for (const [first, second, start] of [
    ["2026f", "2025b", "T07:00:00.000Z"],
    ["2025b", "2026f", "T08:00:00.000Z"],
  ]) {
    const url = directory(t);
    const failed = await periodOn(first, url);
    assert.ok(failed.split(" ")[0].endsWith(start), failed);
    assert.equal(await periodOn(second, url), failed);
  }
});

test("a wait ends with its period, and names the holder", async (t) => {
  const fake = fakeStore(t, { skipWaits: false });
  const late = () => fake.store.oncePer("job", "1s", { timeoutMs: 60_000 }).run(never);

  await fake.otherProcess.oncePer("job", "1s", { owner: "the hung run" }).run(async () => {
    const error = await outside(late).catch((error) => error);

    assert.equal(error.code, "Busy");
    assert.match(error.message, /is over/);
    assert.equal(error.holder.owner.label, "the hung run");
  });
});

test("a scheduled job succeeds with a result that cannot be stored, and later calls get undefined", async (t) => {
  const fake = fakeStore(t);
  const cycle = {};
  cycle.self = cycle;
  const results = {
    date: new Date(),
    member: { rows: [1n] },
    number: Number.NaN,
    method: { never },
    cycle,
    large: "a".repeat(100_000),
    deep: JSON.parse("[".repeat(190) + "]".repeat(190)),
    surrogate: "\ud800",
    getter: Object.defineProperty({}, "rows", { enumerable: true, get: assert.fail }),
  };

  for (const [key, result] of Object.entries(results)) {
    const job = (store) => store.oncePer(key, DECADE, { timezone: "UTC" });

    assert.equal(await job(fake.store).run(() => result), result, key);
    assert.equal(await job(fake.otherProcess).run(never), undefined, key);
    assert.equal((await fake.store.status([key])).ok, true, key);
  }
});

test("a scheduled job succeeds if its encode throws, and the next period has a result again", async (t) => {
  const fake = fakeStore(t);
  const codec = { encode: (date) => date.toISOString(), decode: (text) => new Date(text) };
  const job = fake.store.oncePer("job", DECADE, { timezone: "UTC", ...codec });

  assert.equal(await job.run(() => "no date"), "no date");
  assert.equal(await job.run(never), undefined);

  await fake.advance(3650 * DAY);
  await job.run(() => new Date(0));
  assert.deepEqual(await job.run(never), new Date(0));
});

test("a scheduled job still fails by the missing result of a key that its work calls", async () => {
  const store = open("memory:///");
  const job = store.oncePer("job", DECADE, { timezone: "UTC" });
  const work = () => store.once("inner").run(() => new Map());

  await assert.rejects(job.run(work), ResultMissingError);

  assert.deepEqual(await ends(job), ["failed"]);
});

test("a call fails if the store's clock names another period", async (t) => {
  const bucket = createServer((_, response) => {
    response.writeHead(404, { date: "Mon, 01 Jan 2001 00:00:00 GMT", "content-type": "application/xml" });
    response.end("<Error><Code>NoSuchKey</Code></Error>");
  });
  await new Promise((resolve) => bucket.listen(0, "127.0.0.1", resolve));
  t.after(() => bucket.close().closeAllConnections());
  const endpoint = `http://127.0.0.1:${bucket.address().port}`;
  const store = open(`s3://locks?aws_endpoint=${endpoint}&allow_http=true&skip_signature=true`);

  await assert.rejects(store.oncePer("job", "5m").run(never), withCode("UnfitStore", /the clocks disagree/));
});

test("a wrong schedule is refused at once", () => {
  const store = open("memory:///");

  for (const [schedule, options] of [
    ["61 * * * *"],
    [undefined],
    [60_000],
    ["@daily", { timezone: "Europe/Atlantis" }],
    ["5m", { retentionMs: DAY }],
  ]) {
    assert.throws(() => store.oncePer("job", schedule, options), withCode("InvalidOptions"));
  }
  assert.throws(() => store.oncePer("job", "@daily"), withCode("InvalidOptions", /needs a time zone/));
  assert.throws(() => store.oncePer("job", "0 */5 * * * *"), withCode("InvalidOptions", /write '\*\/5 \* \* \* \*'/));
});

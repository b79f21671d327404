// Tests the `each` binding. How workers divide a list is tested in tests/it/primitives/each/.
import assert from "node:assert/strict";
import { getEventListeners } from "node:events";
import { test } from "node:test";
import { setTimeout } from "node:timers/promises";
import { ItemsFailedError, open } from "leaselock";
import { aborted, fakeStore, gate, never, twoProcesses, until, withCode } from "./support.mjs";

const FILES = Array.from({ length: 20 }, (_, number) => `in/${number}.csv`);

test("workers run each item once, and a later call runs nothing", async (t) => {
  const stores = twoProcesses(t);
  const ran = [];

  const reports = await Promise.all(
    stores.map((store) => store.each("job").run(FILES, (file) => ran.push(file), { concurrency: 2 })),
  );

  assert.deepEqual(ran.toSorted(), FILES.toSorted());
  assert.equal(reports[0].ranHere + reports[1].ranHere, 20);
  for (const report of reports) assert.deepEqual(report, { ...report, total: 20, done: 20, failures: [] });
  assert.equal((await stores[0].each("job").run(FILES.values(), never)).ranHere, 0);
});

test("as many items run at a time as concurrency says", async () => {
  for (const concurrency of [undefined, 4]) {
    const full = gate();
    let running = 0;
    let most = 0;
    const work = async () => {
      most = Math.max(most, ++running);
      if (running === (concurrency ?? 1)) full.open();
      await full;
      await setTimeout(1);
      running--;
    };

    const report = await open("memory:///").each("job").run(FILES, work, { concurrency });

    assert.deepEqual([most, report.ranHere], [concurrency ?? 1, 20]);
  }
});

test("items keep their types, equal ones count once, and results are dropped", async () => {
  const store = open("memory:///");
  const ran = new Map();
  const work = (item, { key }) => ran.set(key, item);

  const report = await store.each("job").run(["a b", 7, 2n ** 64n, "undefined", "7", 7n], work, { concurrency: 1000 });

  const expected = { "job/a=20b": "a b", "job/7": 7, [`job/${2n ** 64n}`]: 2n ** 64n, "job/undefined": "undefined" };
  assert.deepEqual(Object.fromEntries(ran), expected);
  assert.equal(report.total, 4);
  assert.equal(await store.once("job/7").run(never), null);
  assert.deepEqual(await store.each("job").run([], never), { total: 0, done: 0, ranHere: 0, failures: [], open: 0 });
});

test("failures are reported after the other items have run", async () => {
  for (const concurrency of [1, 3]) {
    const store = open("memory:///");
    const corrupt = new RangeError("corrupt");
    const attempts = [];
    const work = (item, { attempt }) => {
      if (item !== 0) return;
      attempts.push(attempt);
      throw corrupt;
    };

    const error = await store
      .each("job", { maxAttempts: 2 })
      .run([0, 1, 2], work, { concurrency })
      .catch((error) => error);

    assert.ok(error instanceof ItemsFailedError && error.cause === corrupt);
    assert.equal(error.message, '1 of 3 items of "job" have failed:\n  "0": RangeError (attempts: 2)');
    const failure = { item: 0, key: "job/0", attempts: 2, reason: "RangeError", error: corrupt };
    assert.deepEqual(error.report, { total: 3, done: 2, ranHere: 2, failures: [failure], open: 0 });
    assert.deepEqual(attempts, [1, 2]);
    await assert.rejects(store.each("job", { maxAttempts: 2 }).run([0, 1, 2], never), withCode("ItemsFailed"));
  }
});

test("without a limit, each call tries a failing item once", async () => {
  const each = open("memory:///").each("job");

  for (const attempts of [1, 2]) {
    const error = await each.run(["x"], JSON.parse).catch((error) => error);
    assert.equal(error.report.failures[0].attempts, attempts);
  }
});

test("an abort begins no more items, and waits for those in progress", async () => {
  const store = open("memory:///");
  const controller = new AbortController();
  const begun = [];
  let ended = 0;
  const work = async (item, { signal, check }) => {
    if (begun.push(item) === 2) controller.abort();
    // Work that read `aborted` would count as stopped.
    await until(() => signal.reason);
    await setTimeout(20);
    ended++;
    if (item === begun[0]) check();
  };

  const running = store.each("job").run([1, 2, 3, 4], work, { concurrency: 2, signal: controller.signal });
  await assert.rejects(running, (error) => error === controller.signal.reason);

  assert.deepEqual([begun.length, ended], [2, 2]);
  assert.deepEqual(getEventListeners(controller.signal, "abort"), []);
  assert.equal((await store.once(`job/${begun[0]}`).inspect()).history[0].ended, "interrupted");
  const later = [];
  await store.each("job").run([1, 2, 3, 4], (item) => later.push(item));
  assert.deepEqual([...later, begun[1]].toSorted(), [1, 2, 3, 4]);
  await assert.rejects(store.each("job").run([5], never, { signal: controller.signal }), { name: "AbortError" });
});

test("a call waits for the item of another worker, and takes it over if that is lost", async (t) => {
  const fake = fakeStore(t);
  const begun = gate();
  const controller = new AbortController();
  const stuck = async (_, { signal }) => {
    begun.open();
    await aborted(signal);
    controller.abort();
    throw signal.reason;
  };
  const first = fake.store.each("job").run(["a"], stuck, { signal: controller.signal });
  const firstHasEnded = assert.rejects(first, { name: "AbortError" });
  await begun;

  const seen = [];
  const second = fake.otherProcess.each("job").run(["a", "b"], (item, run) => seen.push([item, run.previous?.ended]));
  await until(() => seen.length === 1);
  await fake.loseLease("job/a");
  await Promise.all([firstHasEnded, second]);

  assert.deepEqual(seen, [
    ["b", undefined],
    ["a", "broken"],
  ]);
});

test("a success that cannot be recorded ends the call", async (t) => {
  const fake = fakeStore(t);
  const ran = [];

  const running = fake.store.each("job").run(["a", "b"], (item) => {
    ran.push(item);
    fake.startOutage();
  });
  await assert.rejects(running, withCode("Unconfirmed"));
  assert.equal(ran.length, 1);

  fake.endOutage();
  await fake.store.each("job").run(["a", "b"], (item) => ran.push(item));
  assert.deepEqual(ran.toSorted(), ["a", "b"]);
});

test("work that asks for its own item gets an error", async () => {
  const store = open("memory:///");

  await store.each("job").run(["a b"], async (_, { key }) => {
    await assert.rejects(store.once(key).run(never), withCode("Deadlock"));
    await assert.rejects(store.each("job").run(["c", "a b"], never), withCode("Deadlock"));
    await store.each("job").run(["c"], () => {});
  });
});

test("bad input is refused before any work", async () => {
  const store = open("memory:///");
  const each = store.each("job");

  for (const item of ["", undefined, null, 1.5, 2 ** 53, { id: 1 }, "\ud800"]) {
    await assert.rejects(each.run(["a", item], never), withCode("InvalidName", /at index 1/));
  }
  for (const items of ["abc", undefined, { a: 1 }, Promise.resolve([])]) {
    await assert.rejects(each.run(items, never), withCode("InvalidOptions", /iterable/));
  }
  for (const prefix of ["import/undefined", ""]) {
    await assert.rejects(store.each(prefix).run([], never), withCode("InvalidName"));
  }
  await assert.rejects(each.run(["a"], never, { concurrency: 0 }), withCode("InvalidOptions"));
  await assert.rejects(each.run(["a"]), withCode("InvalidOptions"));
  assert.throws(() => store.each("job", { timeoutMs: 1 }), withCode("InvalidOptions"));
  assert.equal((await store.once("job/a").inspect()).state, "absent");
});

test("a call halts at maxFailures", async () => {
  const each = open("memory:///").each("job", { maxFailures: 2 });
  const fail = () => Promise.reject(new RangeError());

  const { report, message } = await each.run(FILES, fail).then(never, (error) => error);

  assert.match(message, /maxFailures/);
  assert.deepEqual([report.halted, report.failures.map(({ item }) => item)], [true, FILES.slice(0, 2)]);
});

test("each item has a key, and the batch can be inspected", async () => {
  const store = open("memory:///");
  const each = store.each("job", { maxAttempts: 1 });
  assert.equal(await each.inspect(), null);
  const ran = [];
  const work = async (item, run) => {
    ran.push([item, run.key]);
    if (item === 2) throw new RangeError("bad input");
  };

  for (let call = 0; call < 2; call++)
    await assert.rejects(each.run([1, 2, 3], work, { concurrency: 2 }), ItemsFailedError);

  assert.deepEqual(
    ran.toSorted(),
    [1, 2, 3].map((item) => [item, `job/${item}`]),
  );
  assert.equal((await store.once("job/1").inspect()).state, "done");
  assert.equal((await store.once("job/2").inspect()).history.at(-1).reason, "RangeError");
  const batch = await each.inspect();
  const failures = [{ item: "2", key: "job/2", attempts: 1, reason: "RangeError" }];
  assert.deepEqual(batch, { ...batch, firstListLength: 3, succeeded: 2, running: [], failures });
});

test("a stored reason cannot forge a line of the message", async () => {
  const store = open("memory:///");
  const each = store.each("job", { maxAttempts: 1 });
  const fail = () => {
    throw Object.assign(new Error(), { name: "a\nforged ##[error]\u202e" });
  };
  await assert.rejects(each.run(["x"], fail), ItemsFailedError);

  await assert.rejects(each.run(["x"], never), { message: /"x": a forged ##\\\[error]\ufffd/ });
});

test("a long item is shortened in the message, but not in the report", async () => {
  const item = "in/x".repeat(50);
  const each = open("memory:///").each("job");
  const error = await each.run([item], () => Promise.reject(new RangeError())).catch((error) => error);

  assert.equal(error.report.failures[0].item, item);
  assert.ok(error.message.includes(`"${item.slice(0, 80)}…"`), error.message);
});

test("a call that does not wait says how many items others are running", async (t) => {
  const [first, second] = twoProcesses(t).map((store) => store.each("job"));
  const [begun, ending] = [gate(), gate()];
  const slow = first.run(["slow"], async () => {
    begun.open();
    await ending;
  });
  await begun;

  const report = await second.run(["a", "slow", "b"], () => {}, { wait: false, concurrency: 2 });

  assert.deepEqual(report, { total: 3, done: 2, ranHere: 2, failures: [], open: 1 });
  assert.equal((await second.inspect()).running[0].item, "slow");
  ending.open();
  await slow;
});

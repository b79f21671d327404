// Tests the four events of a lock on `node:diagnostics_channel`, and `FakeStore.takeOver`.
import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { execFileSync } from "node:child_process";
import { subscribe, unsubscribe } from "node:diagnostics_channel";
import { once } from "node:events";
import { createRequire } from "node:module";
import { test } from "node:test";
import { Worker } from "node:worker_threads";
import { aborted, fakeStore, until, withCode } from "./support.mjs";

const PACKAGE = JSON.stringify(createRequire(import.meta.url).resolve("leaselock"));

function collectEvents(t) {
  const events = [];
  const listener = (message) => events.push(message);
  for (const name of ["waiting", "acquired", "released", "lost"]) {
    subscribe(`leaselock:${name}`, listener);
    t.after(() => unsubscribe(`leaselock:${name}`, listener));
  }
  return events;
}

function runProgram(code) {
  const program = `const { subscribe } = require("node:diagnostics_channel");
    const store = require(${PACKAGE}).open("memory:///");
    ${code}`;
  return execFileSync(process.execPath, ["-e", program], { encoding: "utf8", timeout: 120_000 });
}

test("no event is published in the context of another request", async (t) => {
  const { store } = fakeStore(t);
  const request = new AsyncLocalStorage();
  const contexts = [];
  const listener = () => contexts.push(request.getStore());
  subscribe("leaselock:released", listener);
  t.after(() => unsubscribe("leaselock:released", listener));

  await Promise.all(["a", "b", "c"].map((name) => request.run(name, () => store.lock(name).run(() => {}))));

  await until(() => contexts.length === 3);
  assert.deepEqual(contexts, [undefined, undefined, undefined]);
});

test("a wait, a hold and a loss are published with their fields", async (t) => {
  const fake = fakeStore(t);
  const busy = await fake.makeBusy("a");
  const events = collectEvents(t);

  const pending = fake.store.lock("a").run((guard) => guard.token);
  await until(() => events.length > 0);
  await fake.advance(100_000);
  await busy.release();
  await fake.advance(10_000);
  const token = await pending;

  const [waiting, acquired, released, ...others] = events.splice(0).filter((it) => it.token !== busy.token);
  assert.match(waiting.holder, /^another process on /);
  assert.deepEqual(waiting, { event: "waiting", lock: "a", holder: waiting.holder });
  assert.deepEqual(acquired, { event: "acquired", lock: "a", token, waitedMs: acquired.waitedMs });
  assert.deepEqual(released, { event: "released", lock: "a", token, heldMs: released.heldMs });
  assert.ok(acquired.waitedMs >= 100_000 && released.heldMs >= 0 && others.length === 0);

  await fake.store.lock("b").acquire();
  await fake.loseLease("b");
  assert.deepEqual(
    events.map(({ event, reason }) => [event, reason]),
    [
      ["acquired", undefined],
      ["lost", "broken"],
    ],
  );
});

test("a thread gets only the events of its own locks", async (t) => {
  const events = collectEvents(t);
  const code = `
    const seen = [];
    require("node:diagnostics_channel").subscribe("leaselock:released", ({ lock }) => seen.push(lock));
    const { parentPort } = require("node:worker_threads");
    require(${PACKAGE}).open("memory:///").lock("worker").run(() => {}).then(() => parentPort.postMessage(seen));`;

  const [[inWorker]] = await Promise.all([
    once(new Worker(code, { eval: true }), "message"),
    fakeStore(t)
      .store.lock("main")
      .run(() => {}),
  ]);

  assert.deepEqual(inWorker, ["worker"]);
  assert.deepEqual(new Set(events.map(({ lock }) => lock)), new Set(["main"]));
});

test("a subscriber doesn't keep the process alive, and gets the last release", () => {
  const code = `subscribe("leaselock:released", ({ lock }) => console.log(lock));
    store.lock("kept").acquire().then(() => store.lock("a").run(() => {}));`;
  assert.equal(runProgram(code), "a\n");
});

test("a lease is renewed while a subscriber blocks the thread", async (t) => {
  const fake = fakeStore(t);
  const kept = await fake.store.lock("kept", { ttlMs: 30_000 }).acquire();
  let isRenewed = false;
  const block = () => {
    // Only a renewal makes the remaining time grow.
    for (let least = kept.remainingMs; !isRenewed && least > 0; least = Math.min(least, kept.remainingMs)) {
      Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 10);
      isRenewed = kept.remainingMs > least + 1000;
    }
  };
  await fake.advance(7_000);
  subscribe("leaselock:acquired", block);
  t.after(() => unsubscribe("leaselock:acquired", block));

  await fake.store.lock("a").run(() => {});

  assert.ok(isRenewed);
});

test("a leader that campaigns again at once stays on standby after takeOver", async (t) => {
  const fake = fakeStore(t);
  const election = fake.store.election("scheduler");
  await assert.rejects(fake.takeOver("scheduler"), withCode("NotHeld"));
  const terms = [];
  const service = election.lead((guard) => (terms.push(guard) === 1 ? aborted(guard.signal) : "elected again"));
  await until(() => terms.length > 0);

  const successor = await fake.takeOver("scheduler");
  assert.ok(terms[0].signal.aborted);
  assert.equal(successor.token, terms[0].token + 1);
  await fake.advance(60_000);
  assert.equal((await election.leader()).owner.label, "another process");
  assert.equal(terms.length, 1);

  await successor.release();
  await fake.advance(10_000);
  assert.equal(await service, "elected again");
});

test("every loss names its lock", async (t) => {
  const fake = fakeStore(t);
  const guard = await fake.store.lock("orders").acquire();
  await fake.takeOver("orders");

  const namesIt = withCode("Lost", /"orders"/);
  assert.throws(() => guard.signal.throwIfAborted(), namesIt);
  assert.throws(() => guard.check(), namesIt);
  await assert.rejects(guard.release(), namesIt);
});

// Tests when work counts as finished if it returns while something it started is still running.
import assert from "node:assert/strict";
import { exec, spawn } from "node:child_process";
import { once as event } from "node:events";
import { createReadStream } from "node:fs";
import { createServer, get } from "node:http";
import { connect } from "node:net";
import { createInterface } from "node:readline";
import { PassThrough, pipeline, Readable, Writable } from "node:stream";
import { test } from "node:test";
import { setTimeout } from "node:timers/promises";
import { Worker } from "node:worker_threads";
import { open } from "leaselock";
import { defer, lastValueFrom, of } from "rxjs";
import { lastHold, never, withCode } from "./support.mjs";

const underLock = {
  run: (store, work) => store.lock("a").run(work),
  lead: (store, work) => store.election("a").lead(work),
};

for (const [method, run] of Object.entries(underLock)) {
  test(`${method} holds the lock until an array of promises has settled`, async () => {
    const store = open("memory:///");
    let wasHeld;
    const slowPart = async (guard) => {
      await setTimeout(20);
      wasHeld = guard.isHeld;
    };

    await assert.rejects(
      run(store, (guard) => [Promise.reject(new RangeError()), slowPart(guard)]),
      RangeError,
    );

    assert.equal(wasHeld, true);
    assert.deepEqual(await lastHold(store.lock("a")), { ended: "failed", reason: "RangeError" });
  });

  test(`${method} refuses a generator, whose code would run without the lock`, async () => {
    const store = open("memory:///");
    async function* rows() {}

    await assert.rejects(run(store, rows), withCode("InvalidOptions", /generator function/));
    await assert.rejects(
      run(store, () => rows()),
      withCode("InvalidOptions", /returned a generator/),
    );
  });

  test(`${method} leaves a promise in an object, and a lazy query, to its caller`, async () => {
    for (const result of [{ closed: new Promise(() => {}) }, [thenable(never)]]) {
      assert.equal(await run(open("memory:///"), () => result), result);
    }
  });
}

test("an Observable is refused, and what only looks like one is a result", async () => {
  const store = open("memory:///");
  const work = () => defer(never);
  const isRefused = withCode("InvalidOptions", /returned an Observable/);

  await assert.rejects(store.lock("lock").run(work), isRefused);
  await assert.rejects(store.once("once").run(work), isRefused);
  await assert.rejects(store.oncePer("job", "3650d", { timezone: "UTC" }).run(work), isRefused);
  await assert.rejects(store.each("mail").run(["a"], work), ({ cause }) => isRefused(cause));
  assert.equal(await store.once("once").run(() => lastValueFrom(of("not done before"))), "not done before");

  const remote = new Proxy({}, { get: (_, name) => (name === "then" ? undefined : never) });
  for (const result of [{ subscribe: never }, { metadata: { "@@observable": "x" } }, remote]) {
    assert.equal(await store.lock("lock").run(() => result), result);
  }
});

/** Returns a lazy query that only starts when it's awaited. */
function thenable(execute) {
  // biome-ignore lint/suspicious/noThenProperty: this is what the test is about.
  return { then: (resolve, reject) => Promise.resolve().then(execute).then(resolve, reject) };
}

test("an item is not done while its result has a lazy query or a nested promise", async () => {
  const fail = () => Promise.reject(new RangeError());
  const works = [() => [thenable(fail)], () => [[fail()]], () => ({ uploads: [fail()] })];

  const batch = open("memory:///")
    .each("job")
    .run(works.keys(), (index) => works[index]());

  await assert.rejects(batch, withCode("ItemsFailed", /3 of 3 items/));
});

const everyMethod = {
  ...underLock,
  once: (store, work) => store.once("a").run(work),
  oncePer: (store, work) => store.oncePer("a", "3650d", { timezone: "UTC" }).run(work),
  each: async (store, work) => {
    const batch = store.each("job").run(["a"], work);
    await batch.catch((error) => Promise.reject(error.cause));
  },
};

/** Starts a child process that runs until its stdin is closed. */
function startChild(t) {
  const child = spawn(process.execPath, ["--eval", "process.stdin.resume()"]);
  t.after(() => child.kill());
  return child;
}

async function listen(t, handler) {
  const server = createServer(handler);
  await event(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => server.close().closeAllConnections());
  return { host: "127.0.0.1", port: server.address().port };
}

test("work that returns something in progress has failed", async (t) => {
  const child = startChild(t);
  const worker = new Worker("setInterval(() => {}, 1000)", { eval: true });
  t.after(() => worker.terminate());
  const timer = globalThis.setTimeout(never, 3_600_000).unref();
  const request = get(await listen(t, () => {})).on("error", () => {});
  const missing = spawn("no-such-program");
  await event(missing, "error");
  const stuck = () => new Writable({ write() {} });
  const silent = () => new Readable({ read() {} });
  async function* rows() {}

  const cases = [
    [child, /child process/],
    [[child], /child process/],
    [{ child }, /child process/],
    [new Set([child]), /child process/],
    [new Map([["zip", child]]), /child process/],
    [[Promise.resolve(child)], /child process/],
    [missing, /child process/],
    [worker, /worker thread/],
    [timer, /timer/],
    [request, /HTTP request/],
    [silent().pipe(stuck()), /stream/],
    [silent().pipe(new PassThrough()), /stream/],
    [pipeline(rows(), stuck(), () => {}), /stream/],
    [stuck().end("data"), /stream/],
    [silent().on("data", never), /stream/],
    [Readable.from([1]).map(never), /stream/],
    [createInterface(silent()), /stream/],
    [[rows()], /generator/],
    [[1].values().map(never), /iterator/],
  ];

  for (const [method, run] of Object.entries(everyMethod)) {
    for (const [index, [result, message]] of cases.entries()) {
      const store = open("memory:///");
      const running = run(store, () => result);
      await assert.rejects(running, withCode("InvalidOptions", message), `${method}, case ${index}`);

      // After a failed term, a candidate would wait for one polling interval.
      const runAgain = method === "lead" ? underLock.run : run;
      let hasRunAgain = false;
      await runAgain(store, () => {
        hasRunAgain = true;
      });
      assert.ok(hasRunAgain);
    }
  }
});

test("an item is not done while a child runs, however deep it is in the result", async (t) => {
  const child = startChild(t);
  const works = [() => exec("exit 1"), () => ({ jobs: [{ child }] }), () => ({ job: Promise.resolve([{ child }]) })];

  const batch = open("memory:///")
    .each("job")
    .run(works.keys(), (index) => works[index]());

  await assert.rejects(batch, withCode("ItemsFailed", /3 of 3 items/));
});

test("what has ended, or is merely open, is a result", async (t) => {
  const server = await listen(t, (_, response) => response.end("paid"));
  const socket = connect(server).resume();
  const file = createReadStream(process.execPath);
  t.after(() => [socket.destroy(), file.destroy()]);
  const worker = new Worker("", { eval: true });
  const request = get(server);
  const copy = Readable.from(["a"]).pipe(new Writable({ write: (_, __, done) => done() }));
  const [[body]] = await Promise.all([event(request, "response"), event(worker, "exit"), event(copy, "finish")]);
  const child = startChild(t);
  child.stdin.end();

  const results = [[child, event(child, "exit")], worker, copy, socket, file, { request, body }, new Response("paid")];

  for (const result of results) {
    await everyMethod.each(open("memory:///"), () => result);
    await everyMethod.run(open("memory:///"), () => result);
  }
});

test("work is done even if its result throws when it is looked at", async () => {
  const once = open("memory:///").once("a");
  const strict = new Proxy({}, { get: (_, name) => (name === "then" ? undefined : assert.fail("no such field")) });

  await assert.rejects(
    once.run(() => strict),
    withCode("ResultMissing"),
  );
  await assert.rejects(once.run(never), withCode("ResultMissing"));
});

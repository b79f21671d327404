// Tests the library's warnings. See hazards/runtimes.test.mjs for warnings in workers and at exit.
import assert from "node:assert/strict";
import { once as event } from "node:events";
import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import { createRequire } from "node:module";
import { test } from "node:test";
import { Worker } from "node:worker_threads";
import { open } from "leaselock";
import { fakeStore, until } from "./support.mjs";

const DAY = 86_400_000;

function collectWarnings(t) {
  const warnings = [];
  const listener = ({ name, code, message }) => warnings.push(`${name} ${code}: ${message}`);
  process.on("warning", listener);
  t.after(() => process.off("warning", listener));
  return warnings;
}

function variablesFor(server) {
  return {
    AWS_ENDPOINT_URL: `http://127.0.0.1:${server.address().port}`,
    AWS_ALLOW_HTTP: "true",
    AWS_REGION: "us-east-1",
    AWS_ACCESS_KEY_ID: "key",
    AWS_SECRET_ACCESS_KEY: "secret",
  };
}

test("missed periods are reported before the work begins, and a loss only by its guard", async (t) => {
  const warnings = collectWarnings(t);
  const fake = fakeStore(t);
  const job = fake.store.oncePer("job", "3650d", { timezone: "UTC" });

  await job.run(() => {});
  await fake.store.lock("a").acquire();
  await fake.loseLease("a");
  await fake.advance(3 * 3650 * DAY);

  assert.equal(await job.run(() => warnings.length), 1);
  assert.match(warnings[0], /^LeaselockWarning LEASELOCK_SCHEDULE: job: no success in the 2 periods before/);
});

test("a scheduled job warns of a result that is not stored only if that looks like a mistake", async (t) => {
  const warnings = collectWarnings(t);
  const { store } = fakeStore(t);
  const job = (key, codec) => store.oncePer(key, "3650d", { timezone: "UTC", ...codec });

  await job("date").run(() => new Date());
  await assert.rejects(store.once("unscheduled").run(() => new Map()));
  assert.equal(await job("codec", { encode: () => assert.fail("no date"), decode: String }).run(() => 7), 7);

  await until(() => warnings.length >= 1);
  assert.match(warnings[0], /^LeaselockWarning LEASELOCK_RESULT: codec: .*encode failed.*no date/);
});

test("setting the cursor of a job that has never run warns, in case its name is misspelt", async (t) => {
  const warnings = collectWarnings(t);

  await fakeStore(t).store.forget(["lod"], { maxKeys: 1, cursor: "100" });

  assert.match(warnings[0], /^LeaselockWarning LEASELOCK_SCHEDULE: .*lod/);
});

test("a call that is skipped for the success of another schedule says so", async (t) => {
  const warnings = collectWarnings(t);
  const { store } = fakeStore(t);
  await store.oncePer("job", "3650d", { timezone: "UTC" }).run(() => {});

  await store.oncePer("job", "87600h", { timezone: "UTC" }).run(assert.fail);

  assert.match(warnings[0], /LEASELOCK_SCHEDULE: job: not run .* another schedule, "3650d"/);
});

test("a call that would repeat the success of another schedule is refused", async (t) => {
  const { store } = fakeStore(t);
  await store.oncePer("job", "3650d", { timezone: "Europe/Berlin" }).run(() => {});

  await assert.rejects(store.oncePer("job", "3650d", { timezone: "UTC" }).run(assert.fail), { code: "UnfitStore" });
});

test("a warning of the library's own thread arrives without a further call", async (t) => {
  const replica = createServer((_, response) => {
    const headers = { "x-amz-replication-status": "REPLICA", etag: '"1"', "last-modified": new Date().toUTCString() };
    response.writeHead(200, { ...headers, "x-amz-request-id": "1", "content-length": 2 }).end("{}");
  });
  await event(replica.listen(0, "127.0.0.1"), "listening");
  t.after(() => replica.close().closeAllConnections());
  const env = variablesFor(replica);
  const warnings = collectWarnings(t);
  await open("memory:///")
    .lock("a")
    .run(() => {});

  // Trigger the warning from a worker, so that this thread has no call in progress.
  const program = `
    const { workerData: { path, env } } = require("node:worker_threads");
    require(path).open("s3://bucket/locks", { env, check: false }).lock("a").inspect().catch(() => {});
  `;
  const path = createRequire(import.meta.url).resolve("leaselock");
  const worker = new Worker(program, { eval: true, workerData: { path, env } });
  await event(worker, "exit");

  await until(() => warnings.length > 0);
  assert.match(warnings[0], /^LeaselockWarning LEASELOCK_STORE_CHECK: .* is a replica from another bucket/);
});

test("a release that the store refuses is a warning, and the work keeps its result", async (t) => {
  let isRefusing = false;
  const bucket = createServer((request, response) => {
    request.resume();
    if (request.method === "GET") response.writeHead(404, { "content-length": 0 }).end();
    else if (isRefusing) response.writeHead(403).end("<Error><Code>AccessDenied</Code></Error>");
    else response.writeHead(200, { etag: '"1"', "content-length": 0 }).end();
  });
  await event(bucket.listen(0, "127.0.0.1"), "listening");
  t.after(() => bucket.close().closeAllConnections());
  const warnings = collectWarnings(t);
  const store = open("s3://bucket/locks", { env: variablesFor(bucket), check: false });

  const result = await store.lock("orders").run(() => {
    isRefusing = true;
    return "appended";
  });

  assert.equal(result, "appended");
  await until(() => warnings.length > 0);
  assert.match(warnings[0], /^LeaselockWarning LEASELOCK_RELEASE: orders: .*refused the release.*AccessDenied/);
});

test("the warnings are those that the command prints", () => {
  const targetsIn = (path) => readFileSync(new URL(path, import.meta.url), "utf8").match(/"leaselock::\w+"/g);
  // The addon doesn't forward the outage warning, because a read that fails permanently reports its own error.
  const ofCommand = targetsIn("../../cli/src/config/log.rs").filter((target) => target !== '"leaselock::outage"');

  assert.deepEqual(targetsIn("../src/warnings.rs").toSorted(), ofCommand.toSorted());
});

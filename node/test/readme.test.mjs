// The examples of README.md that need a server or a second thread.
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once as event } from "node:events";
import { existsSync, mkdirSync, readFileSync, renameSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { test } from "node:test";
import { fileURLToPath } from "node:url";
import { open } from "leaselock";
import { directory, lastHold, until, withCode } from "./support.mjs";

const PACKAGE = fileURLToPath(new URL("..", import.meta.url));
const README = readFileSync(join(PACKAGE, "README.md"), "utf8");

/** Works until the file "working" is removed, even after a SIGTERM. */
const EXPORT = `#!/bin/sh
trap 'touch signalled' TERM
touch working
while [ -e working ]; do sleep 0.1; done
touch finished
if [ -e failing ]; then exit 3; fi
`;

/** The block of code that begins with the name of this file. */
function example(file) {
  const start = README.indexOf(`// ${file}\n`);
  assert.notEqual(start, -1);
  return README.slice(start, README.indexOf("```", start));
}

/** Publishes through a server that answers with these statuses, and returns the outcome and what was uploaded. */
async function publishWith(t, statuses) {
  const uploads = [];
  const server = createServer(async (request, response) => {
    if (request.method === "PUT") uploads.push(await text(request));
    response.writeHead(statuses[request.method], { Connection: "close" }).end("the body");
  });
  t.after(() => server.close());
  await event(server.listen(0, "127.0.0.1"), "listening");

  const { publish } = await import(`data:text/javascript,${encodeURIComponent(example("publish.mjs"))}`);
  const [{ status }] = await Promise.allSettled([
    publish(open("memory:///"), `http://127.0.0.1:${server.address().port}`),
  ]);
  return { status, uploads };
}

test("prices count as published only if the server has given and taken them", async (t) => {
  assert.deepEqual(await publishWith(t, { GET: 200, PUT: 200 }), { status: "fulfilled", uploads: ["the body"] });
  assert.deepEqual(await publishWith(t, { GET: 500, PUT: 200 }), { status: "rejected", uploads: [] });
  assert.deepEqual(await publishWith(t, { GET: 200, PUT: 500 }), { status: "rejected", uploads: ["the body"] });
});

/** Starts the example of a worker with this `main`, and waits until its child is at work. */
async function startExample(t, main = example("main.mjs")) {
  const folder = fileURLToPath(directory(t));
  mkdirSync(join(folder, "node_modules"));
  symlinkSync(PACKAGE, join(folder, "node_modules/leaselock"));
  writeFileSync(join(folder, "main.mjs"), main);
  writeFileSync(join(folder, "worker.mjs"), example("worker.mjs"));
  writeFileSync(join(folder, "export-orders"), EXPORT, { mode: 0o755 });

  const url = directory(t);
  const env = { ...process.env, LEASELOCK_STORE: url };
  const program = spawn(process.execPath, ["main.mjs"], { cwd: folder, env, stdio: ["ignore", "inherit", "pipe"] });
  const errors = text(program.stderr);
  t.after(() => program.kill("SIGKILL"));
  const exit = event(program, "exit");
  const has = (step) => existsSync(join(folder, step));
  const letChildEnd = () => rmSync(join(folder, "working"));
  const letChildFail = () => renameSync(join(folder, "working"), join(folder, "failing"));
  await until(() => has("working"));
  return { program, exit, errors, has, letChildEnd, letChildFail, lock: open(url).lock("export") };
}

test("a worker that is asked to stop holds its lock until its child has ended, and reports no success", async (t) => {
  const { program, exit, errors, has, letChildEnd, lock } = await startExample(t);

  program.kill("SIGTERM");
  await until(() => has("signalled"));
  await assert.rejects(lock.acquire({ timeoutMs: 500 }), withCode("Busy"));
  letChildEnd();

  assert.deepEqual(await exit, [1, null]);
  assert.match(await errors, /the export is not done/);
  assert.equal((await lastHold(lock)).ended, "interrupted");
});

test("an export that fails makes the program fail", async (t) => {
  const { exit, errors, letChildFail, lock } = await startExample(t);

  letChildFail();

  assert.deepEqual(await exit, [1, null]);
  assert.match(await errors, /the export has failed/);
  assert.equal((await lastHold(lock)).ended, "failed");
});

test("the worker ends by itself when its work is done", async (t) => {
  const { exit, letChildEnd, lock } = await startExample(t);

  letChildEnd();

  assert.deepEqual(await exit, [0, null]);
  assert.equal((await lastHold(lock)).ended, "released");
});

test("the child of a terminated worker goes on beside the next holder", async (t) => {
  const main = example("main.mjs").replace('postMessage("stop")', "terminate()");
  const { program, has, letChildEnd, lock } = await startExample(t, main);

  program.kill("SIGTERM");

  await lock.run(async () => {
    letChildEnd();
    await until(() => has("finished"));
  });
  assert.ok(!has("signalled"));
});

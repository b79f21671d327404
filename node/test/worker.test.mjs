// The example of README.md, which stops the work of a worker thread before the thread.
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once as event } from "node:events";
import { existsSync, mkdirSync, readFileSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { join } from "node:path";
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
`;

/** The block of code that begins with the name of this file. */
function example(file) {
  const start = README.indexOf(`// ${file}\n`);
  assert.notEqual(start, -1);
  return README.slice(start, README.indexOf("```", start));
}

/** Starts the example with this `main`, and waits until its child is at work. */
async function startExample(t, main = example("main.mjs")) {
  const folder = fileURLToPath(directory(t));
  mkdirSync(join(folder, "node_modules"));
  symlinkSync(PACKAGE, join(folder, "node_modules/leaselock"));
  writeFileSync(join(folder, "main.mjs"), main);
  writeFileSync(join(folder, "worker.mjs"), example("worker.mjs"));
  writeFileSync(join(folder, "export-orders"), EXPORT, { mode: 0o755 });

  const url = directory(t);
  const env = { ...process.env, LEASELOCK_STORE: url };
  const program = spawn(process.execPath, ["main.mjs"], { cwd: folder, env, stdio: "inherit" });
  t.after(() => program.kill("SIGKILL"));
  const exit = event(program, "exit");
  const has = (step) => existsSync(join(folder, step));
  const letChildEnd = () => rmSync(join(folder, "working"));
  await until(() => has("working"));
  return { program, exit, has, letChildEnd, lock: open(url).lock("export") };
}

test("a worker that is asked to stop holds its lock until its child has ended", async (t) => {
  const { program, exit, has, letChildEnd, lock } = await startExample(t);

  program.kill("SIGTERM");
  await until(() => has("signalled"));
  await assert.rejects(lock.acquire({ timeoutMs: 500 }), withCode("Busy"));
  letChildEnd();

  assert.deepEqual(await exit, [0, null]);
  assert.equal((await lastHold(lock)).ended, "interrupted");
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

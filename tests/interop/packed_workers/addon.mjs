// The equivalent of worker.sh for a Node.js that's too old for the package. It calls the addon as node/ts/native.ts
// declares it, and must itself run on Node.js 18.
import assert from "node:assert/strict";
import { appendFileSync } from "node:fs";
import { createRequire } from "node:module";
import { setTimeout } from "node:timers/promises";

/** Loads the addon for our C library. Also checks that glibc refuses the musl addon, as node/ts/load.ts expects. */
function load() {
  const hasGlibc = process.report.getReport().header.glibcVersionRuntime !== undefined;
  const addonFor = (libc) => createRequire(import.meta.url)(`leaselock-linux-${process.arch}-${libc}`);
  if (!hasGlibc) return addonFor("musl");
  assert.throws(() => addonFor("musl"));
  return addonFor("gnu");
}

const native = load();
native.cleanUpWithThread();
const store = new native.StoreBuilder(
  process.env.LEASELOCK_STORE,
  JSON.stringify({ storageOptions: {}, env: process.env }),
).open();

/** Polls one of the addon's operations until it has a result. */
async function call(operation) {
  let wake = () => {};
  operation.listen(() => wake());
  try {
    for (;;) {
      const ready = operation.poll();
      if (ready) return ready[0];
      await new Promise((resolve) => {
        wake = resolve;
      });
    }
  } finally {
    operation.close();
  }
}

const acquire = (name) => call(native.Lock.plain(store, name, "{}").acquire(undefined));

async function hold(name) {
  const guard = await acquire(name);
  console.log(`${guard.tokens()[0].token}`);
  await call(guard.ended());
  assert.throws(() => guard.check(), /"kind":"lost"/);
  console.log("lost");
}

async function once(name) {
  const attempt = await call(new native.Once(store, name, "{}").start(undefined));
  // A string describes an earlier success.
  if (typeof attempt === "string") return;
  console.log("working");
  await call(native.recordResult(attempt.guard, "null"));
}

async function count(name, path, rounds) {
  for (let round = 0; round < Number(rounds); round++) {
    const guard = await acquire(name);
    const [{ token }] = guard.tokens();
    appendFileSync(path, `${token}\n`);
    await setTimeout(50);
    appendFileSync(path, `${token}\n`);
    await call(guard.release());
  }
}

await { hold, once, count }[process.argv[2]](...process.argv.slice(3));

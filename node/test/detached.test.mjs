import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { test } from "node:test";
import { promisify } from "node:util";
import { open } from "leaselock";
import { directory, fakeStore, withCode } from "./support.mjs";

const TTL = 600_000;
const MANUAL = { ttlMs: TTL, autoRenew: false };

async function detached(store) {
  const guard = await store.lock("deploy", MANUAL).acquire();
  return await guard.detach();
}

test("a lease outlives its process, and another one releases it", async (t) => {
  const url = directory(t);
  const program = `
    const lock = require("leaselock").open(process.argv[1]).lock("deploy", ${JSON.stringify(MANUAL)});
    lock.acquire().then((guard) => guard.detach()).then((lease) => process.stdout.write(lease.holder));`;
  const settings = { cwd: new URL("..", import.meta.url) };
  const { stdout: holder } = await promisify(execFile)(process.execPath, ["-e", program, url], settings);
  const lock = open(url).lock("deploy");
  assert.equal(await lock.tryAcquire(), null);

  await lock.releaseDetached(holder);
  await lock.releaseDetached(holder);
  assert.equal(await lock.run(({ previous }) => previous.ended, { timeoutMs: 0 }), "released");
});

test("another process extends a lease by resuming and detaching it", async (t) => {
  const fake = fakeStore(t);
  const lease = await detached(fake.store);
  assert.deepEqual([lease.name, lease.ttlMs, lease.expiresAt instanceof Date], ["deploy", TTL, true]);

  await fake.advance(0.7 * TTL);
  const resumed = await fake.otherProcess.lock("deploy", MANUAL).resume(lease.holder);
  assert.equal(resumed.token, lease.token);
  assert.equal((await resumed.detach()).holder, lease.holder);
  await fake.advance(0.7 * TTL);
  assert.equal(await fake.store.lock("deploy").tryAcquire(), null);

  const last = await fake.store.lock("deploy").resume(lease.holder);
  await last.release();
  assert.equal((await fake.store.lock("deploy").inspect()).state, "free");
});

test("a lease that was taken over is lost", async (t) => {
  const fake = fakeStore(t);
  const { holder } = await detached(fake.store);
  await fake.advance(2 * TTL);
  const successor = await fake.otherProcess.lock("deploy").acquire({ timeoutMs: 0 });

  await assert.rejects(fake.store.lock("deploy").resume(holder), withCode("Lost"));
  await assert.rejects(fake.store.lock("deploy").releaseDetached(holder), withCode("Lost"));
  await successor.confirm();
});

test("a detached guard has ended and releases nothing, and a released one cannot be detached", async (t) => {
  const { store } = fakeStore(t);
  const guard = await store.lock("a", MANUAL).acquire();
  const { signal } = guard;
  await guard.detach();
  assert.deepEqual([guard.isHeld, signal.aborted], [false, true]);
  await guard[Symbol.asyncDispose]();
  assert.equal((await store.lock("a").inspect()).state, "held");

  const released = await store.lock("b", MANUAL).acquire();
  await released.release();
  await assert.rejects(released.detach(), withCode("Lost"));
});

test("a lock that cannot be detached stays held", async (t) => {
  const { store } = fakeStore(t);
  const { holder } = await detached(store);
  const otherKinds = [store.writeLock("b"), store.semaphore("c", 2), store.lockAll(["d", "e"]), store.election("f")];

  for (const lock of [store.lock("a"), ...otherKinds]) {
    const guard = await lock.acquire();
    await assert.rejects(guard.detach(), withCode("InvalidOptions", /autoRenew: false/));
    await guard.confirm();
  }
  for (const lock of otherKinds) await assert.rejects(lock.resume(holder), withCode("InvalidOptions"));
  await assert.rejects(store.lock("deploy").resume("no id"), withCode("InvalidOptions"));
});

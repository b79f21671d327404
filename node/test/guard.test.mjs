import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { getEventListeners } from "node:events";
import { test } from "node:test";
import { setImmediate, setTimeout } from "node:timers/promises";
import { LostError, open, Quorum } from "leaselock";
import { aborted, directory, lastHold, twoProcesses, until, withCode } from "./support.mjs";

const HOUR = 3_600_000;

/**
 * Calls `use` with a lock whose lease is lost half a second after acquisition. A stall can use up that time before the
 * work starts, so this retries until `use` has called `begin`.
 */
async function withLossSoon(use) {
  for (let hasBegun = false; !hasBegun;) {
    const lock = open("memory:///").lock("a", { maxHoldMs: 500 });
    const begin = () => {
      hasBegun = true;
    };
    await use(lock, begin).catch((error) => {
      if (hasBegun || !(error instanceof LostError)) throw error;
    });
  }
}

async function lostGuard() {
  let guard;
  await withLossSoon(async (lock, begin) => {
    guard = await lock.acquire();
    begin();
  });
  await until(() => !guard.isHeld);
  return guard;
}

test("the functions of a guard work when they are destructured", async () => {
  const lock = open("memory:///").lock("a", { autoRenew: false });
  const guard = await lock.acquire();
  const { check, confirm, renew, setPayload, release, tokens, token, previous } = guard;

  check();
  await Promise.all([confirm(), renew(), setPayload({ done: 3 })]);
  assert.deepEqual({ tokens, previous }, { tokens: { a: token }, previous: null });
  assert.ok(guard.isHeld && guard.remainingMs > 0 && guard.remainingMs <= 30_000);

  await release();
  assert.deepEqual([guard.isHeld, guard.isAtRisk, guard.remainingMs], [false, false, 0]);
});

test("a release makes the guard invalid at once, and can be repeated", async () => {
  const guard = await open("memory:///").lock("a").acquire();
  const again = [];
  guard.signal.addEventListener("abort", () => again.push(guard.release()));

  const confirmed = guard.confirm();
  const released = guard.release();

  assert.equal(guard.isHeld, false);
  assert.equal(again.length, 1);
  assert.throws(guard.check, { name: "LostError", reason: "released" });
  await Promise.all([confirmed, released, ...again, guard[Symbol.asyncDispose]()]);
  await assert.rejects(guard.renew(), { name: "LostError", reason: "released" });
});

test("marks reach the next holder", async () => {
  const lock = open("memory:///").lock("a");

  for (const [mark, ended] of [
    ["markFailed", "failed"],
    ["markInterrupted", "interrupted"],
  ]) {
    const guard = await lock.acquire();
    guard[mark]("at row 7");
    await guard.release();
    assert.deepEqual(await lastHold(lock), { ended, reason: "at row 7" });
  }
});

test("a loss aborts the signal, and run rejects only when the work has ended", async () => {
  await withLossSoon(async (lock, begin) => {
    let hasBegun = false;
    let hasEnded = false;
    const work = async ({ signal, check }) => {
      begin();
      hasBegun = true;
      const reason = await aborted(signal);
      assert.throws(check, (error) => error === reason);
      await setTimeout(20);
      hasEnded = true;
    };

    const error = await lock.run(work).then(assert.fail, (error) => error);
    if (!hasBegun) throw error;
    assert.deepEqual([error.code, error.reason, hasEnded], ["Lost", "max_hold", true]);
  });
});

test("run turns the AbortError of work that a loss has stopped into a LostError", async () => {
  const store = open("memory:///");

  const running = store.lock("a").run(({ signal }) => Promise.all([setTimeout(HOUR, 0, { signal }), store.shutdown()]));

  await assert.rejects(running, LostError);
});

test("another error of the work is not hidden by a loss", async () => {
  const store = open("memory:///");

  const running = store.lock("a").run(async () => {
    await store.shutdown();
    throw new RangeError();
  });

  await assert.rejects(running, RangeError);
});

test("the signal reads the clock while the loop is blocked", async () => {
  for (const ask of [
    (signal) => assert.equal(signal.aborted, true),
    (signal) => assert.ok(signal.reason instanceof LostError),
    (signal) => assert.throws(() => signal.throwIfAborted(), LostError),
  ]) {
    await withLossSoon(async (lock, begin) => {
      const guard = await lock.acquire();
      const { signal } = guard;
      guard.check();
      begin();

      while (guard.isHeld) Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 50);

      ask(signal);
      await assert.rejects(guard.release(), LostError);
    });
  }
});

test("disposal reports a loss, unless the program knows of it", async () => {
  const [unaware, checked, renewed] = await Promise.all([lostGuard(), lostGuard(), lostGuard()]);
  assert.throws(checked.check, LostError);
  await assert.rejects(renewed.renew(), LostError);

  await assert.rejects(unaware[Symbol.asyncDispose](), LostError);
  await checked[Symbol.asyncDispose]();
  await renewed[Symbol.asyncDispose]();
  await assert.rejects(checked.release(), LostError);
});

test("a signal that has aborted prevents the acquisition", async () => {
  const lock = open("memory:///").lock("a");
  const signal = AbortSignal.abort(new RangeError());

  await assert.rejects(lock.run(assert.fail, { signal }), RangeError);
  await assert.rejects(lock.tryAcquire({ signal }), RangeError);

  assert.equal(await lastHold(lock), null);
});

test("the caller's abort tells the work to stop, but does not release the lock", async (t) => {
  const [here, there] = twoProcesses(t);
  const controller = new AbortController();

  const work = async (guard) => {
    const sleeping = setTimeout(HOUR, 0, { signal: guard.signal }).catch((error) => error);
    controller.abort("enough");
    const error = await sleeping;

    assert.throws(guard.check, (reason) => reason === "enough");
    assert.equal(guard.isHeld, true);
    assert.equal(await there.lock("a").tryAcquire(), null);
    throw error;
  };

  await assert.rejects(here.lock("a").run(work, { signal: controller.signal }), { name: "AbortError" });
  assert.deepEqual(await lastHold(there.lock("a")), { ended: "interrupted", reason: "AbortError" });
});

for (const [kind, lockOn] of Object.entries({
  "a lock": ([store]) => store.lock("a"),
  "a reader": ([store]) => store.readLock("a"),
  "several locks": ([store]) => store.lockAll(["a", "b"]),
  "a quorum": (stores) => new Quorum(stores).lock("a"),
})) {
  test(`an abort at the grant of ${kind} leaves it free, and does not hide the last failure`, async (t) => {
    const urls = [directory(t), directory(t), directory(t)];
    const [here, there] = [1, 2].map(() => lockOn(urls.map((url) => open(url, { check: false }))));
    await assert.rejects(there.run(() => Promise.reject(new RangeError())));
    const controller = new AbortController();

    const acquiring = here.acquire({ signal: controller.signal });
    // Block the event loop. The library's thread acquires the lock meanwhile, but the promise can't settle.
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 500);
    controller.abort("enough");

    await assert.rejects(acquiring, (reason) => reason === "enough");
    assert.deepEqual(await lastHold(there), { ended: "failed", reason: "RangeError" });
  });
}

test("many calls share one listener of a signal, and remove it", async () => {
  const store = open("memory:///");
  const { signal } = new AbortController();
  const listeners = [];

  const work = async (guard) => {
    assert.equal(guard.signal.aborted, false);
    await setImmediate();
    listeners.push(getEventListeners(signal, "abort").length);
  };
  await Promise.all(Array.from({ length: 20 }, (_, index) => store.lock(`${index % 4}`).run(work, { signal })));

  assert.deepEqual(listeners, Array(20).fill(1));
  assert.deepEqual(getEventListeners(signal, "abort"), []);
});

test("the work and its abort listeners see the caller's AsyncLocalStorage after a wait", async () => {
  const storage = new AsyncLocalStorage();
  const store = open("memory:///");
  const guard = await storage.run("first", () => store.lock("a").acquire());
  const seen = [];

  const work = async ({ signal }) => {
    seen.push(storage.getStore());
    signal.addEventListener("abort", () => seen.push(storage.getStore()));
    await storage.run("other", () => store.shutdown());
    await aborted(signal);
  };
  const running = storage.run("second", () => store.lock("a").run(work));
  await storage.run("first", () => guard.release());

  await assert.rejects(running, withCode("Lost"));
  assert.deepEqual(seen, ["second", "second"]);
});

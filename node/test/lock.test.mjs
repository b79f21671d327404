import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate } from "node:timers/promises";
import { BusyError, LostError, open, Quorum } from "leaselock";
import { aborted, directory, emulator, lastHold, twoProcesses, until, withCode } from "./support.mjs";

test("run holds the lock during the work, and returns its result", async (t) => {
  const [here, there] = twoProcesses(t);

  const result = await here.lock("a").run(async (guard) => {
    assert.equal(await there.lock("a").tryAcquire(), null);
    return guard.name;
  });

  assert.equal(result, "a");
  assert.deepEqual(await lastHold(there.lock("a")), { ended: "released", reason: null });
});

test("calls of one Lock exclude each other, and their tokens rise", async () => {
  const lock = open("memory:///").lock("a");
  const tokens = [];
  let inside = 0;

  const work = async ({ token }) => {
    assert.equal(++inside, 1);
    tokens.push(token);
    await setImmediate();
    inside--;
  };
  await Promise.all(Array.from({ length: 50 }, () => lock.run(work)));

  assert.equal(tokens.length, 50);
  assert.ok(tokens.every((token, index) => Number.isSafeInteger(token) && token > (tokens[index - 1] ?? 0)));
});

for (const name of ["MINIO", "MINISTACK", "AZURITE", "GCS"]) {
  test(`a waiter gets the lock at its release on ${name}`, async (t) => {
    const lock = emulator(t, name)?.lock("a", { localHandoff: false });
    if (!lock) return;

    const first = await lock.acquire();
    const second = lock.run(({ token }) => token);
    await first.release();

    assert.ok((await second) > first.token);
  });
}

test("a timeout says who holds the lock", async (t) => {
  const [here, there] = twoProcesses(t);
  const guard = await here.lock("a", { owner: "ana", note: "import", ttlMs: 40_000 }).acquire();

  const error = await there
    .lock("a", { timeoutMs: 0 })
    .run(assert.fail)
    .catch((error) => error);

  assert.ok(error instanceof BusyError);
  assert.deepEqual([error.holder.owner.label, error.holder.owner.note], ["ana", "import"]);
  assert.deepEqual([error.holder.token, error.holder.ttlMs], [guard.token, 40_000]);
  assert.ok(error.holder.acquiredAt instanceof Date);
  await guard.release();
});

test("the timeout of a call replaces that of the lock", async () => {
  const lock = open("memory:///").lock("a", { timeoutMs: 0 });
  const guard = await lock.acquire();

  const waiting = lock.run(() => "ran", { timeoutMs: Infinity });
  await assert.rejects(lock.acquire(), BusyError);
  await guard.release();

  assert.equal(await waiting, "ran");
});

test("the default owner names the script", async (t) => {
  const [here, there] = twoProcesses(t);
  await here.lock("a").run(() => {});

  assert.match(await there.lock("a").run(({ previous }) => previous.owner.label), /(^|:)lock\.test\.mjs$/);
});

test("work that throws leaves only the name of its error in the history", async () => {
  class CardDeclined extends Error {}
  const hostile = new Proxy({}, { get: () => assert.fail("was asked") });
  const lock = open("memory:///").lock("a");

  for (const [thrown, reason] of [
    [new TypeError("secret"), "TypeError"],
    [new CardDeclined("secret"), "CardDeclined"],
    [{ name: "secret" }, "an exception"],
    [undefined, "an exception"],
    [hostile, "an exception"],
  ]) {
    const work = () => {
      throw thrown;
    };
    assert.ok(await lock.run(work).then(assert.fail, (error) => error === thrown));
    assert.deepEqual(await lastHold(lock), { ended: "failed", reason });
  }
});

test("readers share a lock, and a writer has it alone", async () => {
  const store = open("memory:///");

  const readers = [await store.readLock("a").acquire(), await store.readLock("a").acquire()];
  assert.equal(await store.writeLock("a").tryAcquire(), null);
  for (const reader of readers) await reader.release();

  await store.writeLock("a").run(async () => assert.equal(await store.readLock("a").tryAcquire(), null));
  await assert.rejects(store.lock("a").acquire(), withCode("WrongKind"));
});

test("a semaphore counts permits", async () => {
  const store = open("memory:///");

  await store.semaphore("a", 3, { permits: 2 }).run(async () => {
    assert.equal(await store.semaphore("a", 3, { permits: 2 }).tryAcquire(), null);
    await store.semaphore("a", 3).run(async () => assert.equal(await store.semaphore("a", 3).tryAcquire(), null));
  });
  await assert.rejects(store.semaphore("a", 4).acquire(), withCode("LimitMismatch"));
});

test("lockAll takes all locks or none, and has a token for each", async () => {
  const store = open("memory:///");

  await store.lock("b").run(async () => {
    assert.equal(await store.lockAll(["a", "b"]).tryAcquire(), null);
    await store.lock("a").run(() => {});
  });
  await store.lockAll(["b", "__proto__"]).run(async (guard) => {
    assert.deepEqual(Object.keys(guard.tokens).sort(), ["__proto__", "b"]);
    assert.throws(() => guard.token, withCode("InvalidOptions", /guard\.tokens/));
    assert.equal(await store.lock("b").tryAcquire(), null);
    await guard.confirm();
  });
});

test("a quorum needs only a majority", async (t) => {
  const urls = [directory(t), directory(t), directory(t)];
  const stores = urls.map((url) => open(url));
  const other = new Quorum(urls.map((url) => open(url)));
  const minority = await stores[0].lock("a").acquire();

  await new Quorum(stores).lock("a").run(async ({ token }) => {
    assert.ok(token > 0);
    assert.equal(await other.lock("a").tryAcquire(), null);
  });

  await minority.release();
  assert.throws(() => new Quorum(stores.slice(1)), withCode("InvalidOptions"));
});

test("an aborted waiter leaves the queue", async (t) => {
  const url = directory(t);
  const guard = await open(url).lock("a").acquire();
  const store = open(url);
  const controller = new AbortController();
  const hasTicket = async () => (await store.lock("a").inspect()).waiters.length > 0;

  const waiting = store.lock("a", { fair: true }).run(assert.fail, { signal: controller.signal });
  await until(hasTicket);
  controller.abort("enough");

  await assert.rejects(waiting, (reason) => reason === "enough");
  await until(async () => !(await hasTicket()));
  await guard.release();
});

test("a shutdown ends waits, and tells the work that its lock is gone", async (t) => {
  const [here, there] = twoProcesses(t);
  let waiting;

  const running = here.lock("a").run(async ({ signal }) => {
    waiting = assert.rejects(here.lock("a").acquire({ timeoutMs: 600_000 }), withCode("ShutDown"));
    await here[Symbol.asyncDispose]();
    assert.equal((await aborted(signal)).reason, "released");
  });

  await assert.rejects(running, LostError);
  await waiting;
  assert.equal((await lastHold(there.lock("a"))).ended, "interrupted");
});

test("an abort ends the wait even if another listener stops the event", async () => {
  const lock = open("memory:///").lock("a");
  const controller = new AbortController();
  controller.signal.addEventListener("abort", (event) => event.stopImmediatePropagation());
  const { signal } = controller;
  const guard = await lock.acquire({ signal });
  let hasHeard = false;
  guard.signal.addEventListener("abort", () => {
    hasHeard = true;
  });
  const waiting = lock.acquire({ signal });

  controller.abort(new RangeError());

  assert.ok(hasHeard);
  await assert.rejects(waiting, RangeError);
  await guard.release();
});

test("a reader doesn't hide a writer's failure from the next writer", async () => {
  const store = open("memory:///");
  await assert.rejects(
    store.writeLock("a").run(() => Promise.reject(new RangeError())),
    RangeError,
  );
  await store.readLock("a").run(() => {});

  assert.equal(await store.writeLock("a").run(({ previous }) => previous?.ended), "failed");
});

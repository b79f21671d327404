// Tests work that tries to acquire a name that it already holds.
import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate } from "node:timers/promises";
import { open, Quorum } from "leaselock";
import pLimit from "p-limit";
import { directory, fakeStore, gate, never, twoProcesses, until, withCode } from "./support.mjs";

const isDeadlock = withCode("Deadlock", /"job\/a" asks for that name again.*remove one of the two calls/);

/** The ways to hold the name "job/a" exclusively. */
const exclusive = {
  lock: (store, work) => store.lock("job/a").run(work),
  lockAll: (store, work) => store.lockAll(["job/a", "job/b"]).run(work),
  lead: (store, work) => store.election("job/a").lead(work),
  once: (store, work) => store.once("job/a").run(work),
  oncePer: (store, work) => store.oncePer("job/a", "3650d", { timezone: "UTC" }).run(work),
  each: (store, work) => store.each("job").run(["a"], work),
};

for (const [method, hold] of Object.entries(exclusive)) {
  test(`the work of ${method} cannot wait for its own name, through any handle of the store`, async (t) => {
    const [one, other] = twoProcesses(t);

    await hold(one, async () => {
      for (const store of [one, other]) {
        for (const ask of Object.values(exclusive)) await assert.rejects(ask(store, never), isDeadlock);
        await assert.rejects(store.lock("job/a", { timeoutMs: 0 }).acquire({ timeoutMs: Infinity }), isDeadlock);
      }
      await one.lock("job/c").run(() => assert.rejects(other.lock("job/a").acquire(), isDeadlock));
      await hold(open("memory:///"), () => {});
    });
  });
}

test("it does not matter how the work awaits the call", async () => {
  const lock = open("memory:///").lock("job/a");
  const ask = () => lock.run(never);
  const limit = pLimit(1);

  for (const work of [
    ask,
    async () => ask(),
    () => [ask()],
    () => Promise.all([limit(setImmediate), limit(ask)]),
    () => Promise.all([setImmediate().then(ask), setImmediate()]),
    () => new Promise((resolve, reject) => globalThis.setTimeout(() => ask().then(resolve, reject))),
    async () => {
      const asking = ask();
      asking.catch(() => {});
      await setImmediate();
      await asking;
    },
  ]) {
    await assert.rejects(lock.run(work), isDeadlock);
  }
});

test("a read-write lock is refused within itself in every mode", async () => {
  const store = open("memory:///");
  const [reader, writer] = [store.readLock("job/a"), store.writeLock("job/a")];

  for (const [outer, inner] of [
    [writer, writer],
    [writer, reader],
    [reader, writer],
    [reader, reader],
  ]) {
    await outer.run(() => assert.rejects(inner.run(never), isDeadlock));
  }
  assert.equal(await reader.run(() => reader.run(() => "ran", { timeoutMs: 600_000 })), "ran");
  await writer.run(() => assert.rejects(store.lock("job/a").run(never), withCode("WrongKind")));
});

test("permits are refused if they exceed the limit with those of the work around them", async () => {
  const store = open("memory:///");
  const [one, two] = [store.semaphore("job/a", 3), store.semaphore("job/a", 3, { permits: 2 })];

  await two.run(() => assert.rejects(two.run(never), isDeadlock));
  await one.run(() =>
    one.run(async () => {
      await assert.rejects(two.run(never), isDeadlock);
      await one.run(() => assert.rejects(one.run(never), isDeadlock));
      await open("memory:///")
        .semaphore("job/a", 3, { permits: 3 })
        .run(() => {});
    }),
  );
});

test("a quorum is refused only if the work holds too many of its stores", async (t) => {
  const stores = [open(directory(t)), open(directory(t)), open(directory(t))];
  const lock = new Quorum(stores).lock("job/a");

  await stores[0].lock("job/a").run(async () => {
    await lock.run(() => assert.rejects(lock.run(never), isDeadlock));
    await stores[1].lock("job/a").run(() => assert.rejects(lock.run(never), isDeadlock));
  });
});

test("a call that cannot wait forever gets its usual answer", async () => {
  const store = open("memory:///");

  await store.lock("job/a").run(async () => {
    assert.equal(await store.lock("job/a").tryAcquire(), null);
    await assert.rejects(store.lock("job/a", { timeoutMs: 10 }).run(never), withCode("Busy"));
  });
});

/** Returns a typical work queue, which starts a waiting job in the async context of the job that just finished. */
function workQueue(concurrency) {
  const waiting = [];
  let running = 0;
  function startNext() {
    if (running === concurrency || waiting.length === 0) return;
    running++;
    const job = waiting.shift();
    job().finally(() => {
      running--;
      startNext();
    });
  }
  return (job) =>
    new Promise((resolve, reject) => {
      waiting.push(() => job().then(resolve, reject));
      startNext();
    });
}

test("a duplicate that a work queue starts in the context of the key's work can wait for its result", async () => {
  const once = open("memory:///").once("job/a");
  const enqueue = workQueue(2);
  const [isWorking, mailIsSent, hasAsked] = [gate(), gate(), gate()];

  const first = enqueue(() =>
    once.run(async () => {
      enqueue(() => mailIsSent);
      isWorking.open();
      await hasAsked;
      return "receipt";
    }),
  );
  await isWorking;
  const duplicate = enqueue(async () => {
    try {
      await assert.rejects(once.run(never), withCode("Deadlock", /give the call a finite timeoutMs.*work queue/));
      return once.run(never, { timeoutMs: 600_000 });
    } finally {
      hasAsked.open();
    }
  });
  mailIsSent.open();

  assert.deepEqual(await Promise.all([first, duplicate]), ["receipt", "receipt"]);
});

for (const method of ["once", "oncePer", "each"]) {
  test(`the work of ${method} that awaits its own key gets no BusyError, which it might skip`, async () => {
    const store = open("memory:///");
    const own = method === "oncePer" ? store.oncePer("job/a", "3650d", { timezone: "UTC" }) : store.once("job/a");

    await exclusive[method](store, async () => {
      for (const timeoutMs of [0, 10]) await assert.rejects(own.run(never, { timeoutMs }), isDeadlock);
    });
  });
}

for (const [outcome, timeoutMs, elapsedMs] of [
  ["gets no BusyError either", 20_000, 21_000],
  ["does not take that key over", 600_000, 100_000],
]) {
  test(`work that loses its lease while it waits for its own key ${outcome}`, async (t) => {
    const fake = fakeStore(t, { skipWaits: false });
    const once = fake.store.once("job/a", { maxHoldMs: 10_000 });

    const work = async ({ signal }) => {
      const refused = assert.rejects(once.run(never, { timeoutMs }), isDeadlock);
      await fake.advance(elapsedMs);
      await refused;
      throw signal.reason;
    };
    await assert.rejects(once.run(work), withCode("Lost"));
  });
}

test("a key that is still busy after the enclosing work has ended gives a BusyError", async (t) => {
  const fake = fakeStore(t, { skipWaits: false });
  const once = fake.store.once("job/a", { retryAfterMs: 3_600_000 });
  let refused;

  const work = () => {
    refused = assert.rejects(once.run(never, { timeoutMs: 600_000 }), withCode("Busy"));
    throw new Error("declined");
  };
  await assert.rejects(once.run(work), /declined/);
  await fake.advance(601_000);
  await refused;
});

test("permits, the holder of a bare guard, and work that has lost its lock may wait", async (t) => {
  const fake = fakeStore(t);
  const permit = fake.store.semaphore("permits", 2);
  const lock = fake.store.lock("job/a");

  const other = await permit.acquire();
  await permit.run(() => Promise.all([permit.run(() => {}), other.release()]));

  const guard = await lock.acquire();
  await Promise.all([lock.run(() => {}), guard.release()]);

  let hasRun = false;
  const work = async () => {
    await fake.loseLease("job/a");
    hasRun = await lock.run(() => true);
  };
  await assert.rejects(lock.run(work), withCode("Lost"));
  assert.ok(hasRun);
});

test("a task that the work does not await needs a timeout, unless it begins after the work", async (t) => {
  const [one, other] = twoProcesses(t);
  const finished = gate();
  let refused;
  let early;
  let late;

  await one.lock("job/a").run(async () => {
    refused = assert.rejects(one.lock("job/a").run(never), withCode("Deadlock", /give the call a finite timeoutMs/));
    early = other.lock("job/a", { fair: true }).run(() => "early", { timeoutMs: 600_000 });
    late = finished.then(() => one.lock("job/a").run(() => "late"));
    await until(async () => (await one.lock("job/a").inspect()).waiters.length > 0);
  });
  finished.open();

  await refused;
  assert.deepEqual(await Promise.all([early, late]), ["early", "late"]);
});

test("the hint for each suggests no timeoutMs, which it lacks", async () => {
  const store = open("memory:///");

  await store.lock("job/a").run(async () => {
    await assert.rejects(exclusive.each(store, never), withCode("Deadlock", /; or make the call after the work/));
  });
});

// Tests that nothing new starts inside a lock that was lost.
import assert from "node:assert/strict";
import { test } from "node:test";
import { Quorum } from "leaselock";
import { fakeStore, gate, never, twoProcesses, withCode } from "./support.mjs";

const LOST = { code: "Lost", reason: "broken" };

const JOBS = {
  "a key": (store, work) => store.once("job/a", { maxAttempts: 1 }).run(work),
  "a scheduled job": (store, work) => store.oncePer("job/a", "3650d", { timezone: "UTC", maxAttempts: 1 }).run(work),
  "a batch": (store, work) => store.each("job", { maxAttempts: 1 }).run(["a"], (_, run) => work(run)),
};

const LOCKS = {
  lock: (store) => store.lock("outer"),
  semaphore: (store) => store.semaphore("outer", 2),
  lockAll: (store) => store.lockAll(["outer", "other"]),
  quorum: (store) => new Quorum([store]).lock("outer"),
};

/** Runs `work` under `lock`, which it must lose, and returns the value or error that `work` ended with. */
async function outcomeInside(lock, work) {
  let outcome;
  const running = lock.run(async (guard) => {
    outcome = await work(guard).catch((error) => error);
  });
  await assert.rejects(running, withCode("Lost"));
  return outcome;
}

function assertLost({ code, reason }) {
  assert.deepEqual({ code, reason }, LOST);
}

for (const [job, start] of Object.entries(JOBS)) {
  for (const [kind, lockOf] of Object.entries(LOCKS)) {
    test(`${job} doesn't start inside a lost ${kind}, and uses no attempt`, async (t) => {
      const fake = fakeStore(t);
      const attempts = [];
      const work = ({ attempt }) => attempts.push(attempt);

      const outcome = await outcomeInside(lockOf(fake.store), async () => {
        await fake.loseLease("outer");
        return await start(fake.store, work);
      });

      assertLost(outcome);
      assert.deepEqual(attempts, []);
      await start(fake.store, work);
      assert.deepEqual(attempts, [1]);
    });
  }
}

test("the refusal is a LostError even if the lock's work was aborted first", async (t) => {
  const fake = fakeStore(t);
  const stop = new AbortController();
  const work = async ({ signal }) => {
    stop.abort();
    assert.equal(signal.reason, stop.signal.reason);
    assert.equal(await fake.store.once("before").run(() => "ran"), "ran");
    await fake.loseLease("outer");
    await assert.rejects(fake.store.once("after").run(never), LOST);
  };

  await assert.rejects(fake.store.lock("outer").run(work, { signal: stop.signal }), LOST);
});

test("a key that's already done returns its result inside a lost lock", async (t) => {
  const fake = fakeStore(t);
  await fake.store.once("a").run(() => "receipt");

  const outcome = await outcomeInside(fake.store.lock("outer"), async () => {
    await fake.loseLease("outer");
    return await fake.store.once("a").run(never);
  });

  assert.equal(outcome, "receipt");
});

test("a leader's batch finishes its running item, and leaves the others to the next term", async (t) => {
  const fake = fakeStore(t);
  const batch = fake.store.each("job", { maxAttempts: 1 });
  const itemsByTerm = [];

  const report = await fake.store.election("leader").lead(() => {
    const term = itemsByTerm.push(0) - 1;
    return batch.run([1, 2, 3, 4, 5], async () => {
      if (++itemsByTerm[term] === 2 && term === 0) await fake.loseLease("leader");
    });
  });

  assert.deepEqual(itemsByTerm, [2, 3]);
  assert.equal(report.done, 5);
});

test("work that ignores the refusal of its steps is not done", async (t) => {
  const fake = fakeStore(t);
  const steps = async () => {
    await fake.loseLease("outer");
    await Promise.allSettled([1, 2].map((step) => fake.store.once(`step/${step}`).run(never)));
  };

  assertLost(await outcomeInside(fake.store.lock("outer"), () => fake.store.once("all").run(steps)));

  assert.equal(await fake.store.once("all").run(({ attempt }) => attempt), 2);
});

const WAITS = {
  run: (store) => store.lock("inner").run(never),
  acquire: (store) => store.lock("inner").acquire(),
  lead: (store) => store.election("inner").lead(never),
  once: (store) => store.once("inner").run(never),
};

for (const [name, wait] of Object.entries(WAITS)) {
  test(`${name} gives back a lock that it was waiting for when the enclosing one was lost`, async (t) => {
    const fake = fakeStore(t);
    const busy = await fake.makeBusy("inner");

    const outcome = await outcomeInside(fake.store.lock("outer"), async () => {
      const waiting = wait(fake.store).catch((error) => error);
      await fake.loseLease("outer");
      await busy.release();
      return await waiting;
    });

    assertLost(outcome);
    assert.deepEqual((await fake.store.lock("inner").inspect()).holders, []);
  });
}

test("a leader that loses its term and an enclosing lock doesn't lead again", async (t) => {
  const fake = fakeStore(t);
  let terms = 0;
  const lead = async () => {
    if (++terms > 1) return;
    await fake.loseLease("outer");
    await fake.loseLease("leader");
  };

  assertLost(await outcomeInside(fake.store.lock("outer"), () => fake.store.election("leader").lead(lead)));
  assert.equal(terms, 1);
});

test("cleanup can take a lock after the loss, but can't run a key under it", async (t) => {
  const fake = fakeStore(t);

  const outcome = await outcomeInside(fake.store.lock("outer"), async () => {
    await fake.loseLease("outer");
    return await fake.store.lock("cleanup").run(async () => {
      await assert.rejects(fake.store.once("refund").run(never), LOST);
      return "cleaned up";
    });
  });

  assert.equal(outcome, "cleaned up");
});

test("a call that outlives the work of a lost lock starts", async (t) => {
  const fake = fakeStore(t);
  const busy = await fake.makeBusy("inner");
  const ended = gate();
  const later = [];

  await outcomeInside(fake.store.lock("outer"), async () => {
    later.push(fake.store.lock("inner").run(() => "lock"));
    later.push(ended.then(() => fake.store.once("a").run(() => "key")));
    await fake.loseLease("outer");
  });
  ended.open();
  await busy.release();

  assert.deepEqual(await Promise.all(later), ["lock", "key"]);
});

test("work that ended after a shutdown doesn't affect later calls", async (t) => {
  const [store, other] = twoProcesses(t);
  const ended = gate();
  let later;

  await outcomeInside(store.lock("outer"), async () => {
    later = ended.then(() => other.once("a").run(() => "from its timer"));
    await store.shutdown();
  });
  ended.open();

  assert.equal(await later, "from its timer");
  assert.equal(await other.once("b").run(() => "from its caller"), "from its caller");
});

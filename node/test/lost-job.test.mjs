// Tests that a scheduled job that was broken or replaced starts no key or item.
import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { test } from "node:test";
import { fakeStore, never, withCode } from "./support.mjs";

/** Calls a function outside any work, as another process would. */
const outsideWork = AsyncLocalStorage.snapshot();

const nightly = (store) => store.oncePer("nightly", "3650d", { timezone: "UTC" });
const stateOf = async (store, name) => (await store.show(name)).state;
const firstAttempt = (store) => store.once("load/a", { maxAttempts: 1 }).run(({ attempt }) => attempt);

/** Each runs `work` under the key "load/a". */
const STEPS = {
  "a key": (store, work) => store.once("load/a", { maxAttempts: 1 }).run(work),
  "an item": (store, work) => store.each("load", { maxAttempts: 1 }).run(["a"], work, { concurrency: 2 }),
};

async function sitOutOutage(fake) {
  fake.startOutage();
  await fake.advance(120_000);
  fake.endOutage();
}

/** How a job ends, and the reason that its steps are given. */
const ENDINGS = {
  "a break": ["broken", (fake) => fake.loseLease("nightly")],
  "a takeover": [
    "taken_over",
    async (fake) => {
      await sitOutOutage(fake);
      // The successor fails, so the first run could still record its success.
      const takeOver = () =>
        nightly(fake.otherProcess).run(() => Promise.reject(new RangeError()), { timeoutMs: 60_000 });
      await assert.rejects(outsideWork(takeOver), RangeError);
    },
  ],
  "a repair": [
    "broken",
    async (fake) => {
      await sitOutOutage(fake);
      await fake.otherProcess.forget(["nightly"], { maxKeys: 1 });
    },
  ],
};

for (const [step, start] of Object.entries(STEPS)) {
  for (const [ending, [reason, end]] of Object.entries(ENDINGS)) {
    test(`after ${ending}, ${step} doesn't start, and the job isn't recorded`, async (t) => {
      const fake = fakeStore(t);
      let refusal;

      const job = nightly(fake.store).run(async () => {
        await end(fake);
        refusal = await start(fake.store, never).catch((error) => error);
        return "partial";
      });

      await assert.rejects(job, { code: "Lost", result: "partial" });
      assert.deepEqual([refusal.code, refusal.reason], ["Lost", reason]);
      assert.notEqual(await stateOf(fake.store, "nightly"), "done");
      assert.equal(await firstAttempt(fake.store), 1);
    });
  }

  test(`${step} runs in a job that only sat out an outage`, async (t) => {
    const fake = fakeStore(t);

    await nightly(fake.store).run(async () => {
      await sitOutOutage(fake);
      assert.equal(await stateOf(fake.store, "nightly"), "expired");
      await start(fake.store, () => {});
    });

    assert.deepEqual([await stateOf(fake.store, "load/a"), await stateOf(fake.store, "nightly")], ["done", "done"]);
  });

  test(`${step} that has begun finishes its own steps`, async (t) => {
    for (const broken of ["nightly", "load/a"]) {
      const fake = fakeStore(t);
      const pay = async () => {
        await fake.loseLease(broken);
        await fake.store.once("receipt").run(() => {});
      };

      await nightly(fake.store).run(() => start(fake.store, pay));

      assert.deepEqual([await stateOf(fake.store, "load/a"), await stateOf(fake.store, "receipt")], ["done", "done"]);
    }
  });

  test(`${step} fails with the error of the job's read, and uses no attempt`, async (t) => {
    const fake = fakeStore(t);

    const job = nightly(fake.store).run(async () => {
      await sitOutOutage(fake);
      fake.startOutage();
      await start(fake.otherProcess, never).finally(() => fake.endOutage());
    });

    await assert.rejects(job, withCode("Unavailable"));
    assert.equal(await firstAttempt(fake.store), 1);
  });
}

test("a batch stops after the item during which its job was broken", async (t) => {
  const fake = fakeStore(t);
  const batch = fake.store.each("load", { maxAttempts: 1 });
  const items = [1, 2, 3, 4, 5];
  let calls = 0;
  const work = async () => {
    if (calls++ === 0) await fake.loseLease("nightly");
  };

  const job = nightly(fake.store).run(() => batch.run(items, work));

  await assert.rejects(job, withCode("Lost"));
  assert.equal(calls, 1);
  assert.equal((await batch.run(items, () => {})).ranHere, 4);
});

test("an earlier result and locks are still available in a broken job", async (t) => {
  const fake = fakeStore(t);
  await fake.store.once("load/a").run(() => "earlier");

  const result = await nightly(fake.store).run(async () => {
    await fake.loseLease("nightly");
    return await fake.store.lock("alert").run(() => fake.store.once("load/a").run(never));
  });

  assert.equal(result, "earlier");
});

test("steps that outlive a refused job may start only that job", async (t) => {
  const fake = fakeStore(t);
  const { store } = fake;
  const ended = Promise.withResolvers();
  const buildLate = async () => {
    await ended.promise;
    const build = () => store.once("load/b").run(never);
    await assert.rejects(build(), withCode("Lost"));
    await assert.rejects(store.lock("table").run(build), withCode("Lost"));
    await assert.rejects(store.each("load").run(["b"], never), withCode("Lost"));
    return await nightly(store).run(() => store.once("load/b").run(() => "new"));
  };

  let late;
  const job = nightly(store).run(async () => {
    await fake.loseLease("nightly");
    late = buildLate();
    await Promise.all([store.once("load/a").run(never), late]);
  });
  await assert.rejects(job, withCode("Lost"));
  ended.resolve();

  assert.equal(await late, "new");
});

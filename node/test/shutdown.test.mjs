import assert from "node:assert/strict";
import { test } from "node:test";
import { LeaselockError, Quorum } from "leaselock";
import { aborted, lastHold, twoProcesses } from "./support.mjs";

const WAYS_TO_WORK = {
  lock: (store, work) => store.lock("a").run(work),
  lockAll: (store, work) => store.lockAll(["a", "b"]).run(work),
  quorum: (store, work) => new Quorum([store]).lock("a").run(work),
  lead: (store, work) => store.election("a").lead(work),
};

for (const [name, run] of Object.entries(WAYS_TO_WORK)) {
  test(`a shutdown aborts the work of ${name}, and releases the lock only when that has ended`, async (t) => {
    const [store, other] = twoProcesses(t);
    let stateDuringWork;

    const running = run(store, async ({ signal }) => {
      await store.shutdown();
      await aborted(signal);
      stateDuringWork = (await other.lock("a").inspect()).state;
    });

    await assert.rejects(running, LeaselockError);
    assert.equal(stateDuringWork, "held");
    assert.equal((await lastHold(other.lock("a"))).ended, "interrupted");
  });
}

test("a shutdown leaves the lock to a block of await using", async (t) => {
  const [store, other] = twoProcesses(t);
  let inBlock;

  await assert.rejects(async () => {
    await using guard = await store.lock("a").acquire();
    await store.shutdown();
    inBlock = { isHeld: guard.isHeld, state: (await other.lock("a").inspect()).state };
  }, LeaselockError);

  assert.deepEqual(inBlock, { isHeld: false, state: "held" });
  assert.equal((await lastHold(other.lock("a"))).ended, "interrupted");
});

test("a shutdown leaves a guard's lock held until the program releases it", async (t) => {
  const [store, other] = twoProcesses(t);
  const detached = await (await other.lock("c", { autoRenew: false }).acquire()).detach();
  const guards = [
    await store.lock("a").acquire(),
    await store.election("b").tryAcquire(),
    await store.lock("c").resume(detached.holder),
  ];

  await store.shutdown();

  for (const guard of guards) {
    assert.equal(guard.isHeld, false);
    assert.equal((await other.lock(guard.name).inspect()).state, "held");
    await assert.rejects(guard.release(), LeaselockError);
    assert.equal((await other.lock(guard.name).inspect()).state, "free");
  }
});

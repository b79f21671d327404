// Tests written the way a user would write them. runners.test.mjs runs this file in Jest and Vitest.

import { randomUUID } from "node:crypto";
import { BusyError, LostError, open } from "leaselock";
import { FakeStore } from "leaselock/testing";

const runner = globalThis.vi ?? jest;

afterEach(() => runner.useRealTimers());

test("the store is the one that the test has put into process.env", async () => {
  process.env.AWS_ENDPOINT_URL = process.env.ENDPOINT_OF_TEST;
  const lock = open(process.env.STORE).lock(process.env.NAME);
  await lock.run(({ signal }) => expect(signal.aborted).toBe(false));
});

test("fake timers neither hold up a lock or a timeout, nor end a lease", async () => {
  runner.useFakeTimers();
  const store = open("memory:///");
  const lock = store.lock(randomUUID());
  await lock.run(async ({ signal }) => {
    await runner.advanceTimersByTimeAsync(3_600_000);
    expect(signal.aborted).toBe(false);
    await expect(lock.acquire({ timeoutMs: 200 })).rejects.toBeInstanceOf(BusyError);
    expect(await lock.acquire().catch(({ code }) => code)).toBe("Deadlock");

    const caller = new AbortController();
    const waiting = lock.acquire({ signal: caller.signal, timeoutMs: 600_000 });
    caller.abort(new Error("no longer needed"));
    await expect(waiting).rejects.toThrow("no longer needed");
  });
  expect(await store.once(randomUUID()).run(() => "paid")).toBe("paid");
  expect(await store.each(randomUUID()).run([1, 2, 3], () => {})).toMatchObject({ done: 3 });
});

test("the fake store ends leases under fake timers", async () => {
  runner.useFakeTimers();
  const fake = new FakeStore();
  const taken = await fake.store.lock("taken").acquire();
  await fake.loseLease("taken");
  expect(taken.signal.reason).toBeInstanceOf(LostError);

  const cutOff = await fake.store.lock("cut-off").acquire();
  fake.startOutage();
  await fake.advance(60_000);
  expect(cutOff.check).toThrow(LostError);
  await fake.close();
});

// Jest, and Vitest with `vmThreads`, run tests in a separate realm with its own `Object`, `Error` and `Uint8Array`.
test("values pass between the realms", async () => {
  const store = open("memory:///");
  const key = randomUUID();
  const parse = () => new Response('{"ids":[1]}').json();
  expect(await store.once(key, { fingerprint: await parse() }).run(parse)).toEqual({ ids: [1] });
  expect(await store.once(key, { fingerprint: { ids: [1] } }).run(() => "ran again")).toStrictEqual({ ids: [1] });

  await store.once(`${key}/bytes`, { fingerprint: Buffer.of(1) }).run(() => "first");
  expect(await store.once(`${key}/bytes`, { fingerprint: Uint8Array.of(1) }).run(() => "second")).toBe("first");

  await store.lock(key).run(async () => {
    const error = await store
      .lock(key)
      .acquire({ timeoutMs: 0 })
      .catch((error) => error);
    expect(error).toBeInstanceOf(Error);
    expect(error.holder.acquiredAt).toBeInstanceOf(Date);
  });
});

test("a guard can be disposed", async () => {
  const guard = await open("memory:///").lock(randomUUID()).acquire();
  await guard[Symbol.asyncDispose]();
  expect(guard.isHeld).toBe(false);
});

test("a forgotten guard and a provider of credentials do not keep the runner alive", async () => {
  const { AWS_ACCESS_KEY_ID: accessKeyId, AWS_SECRET_ACCESS_KEY: secretAccessKey } = process.env;
  const credentials = async () => ({ accessKeyId, secretAccessKey });
  const store = open(process.env.STORE, { credentials, storageOptions: { endpoint: process.env.ENDPOINT_OF_TEST } });
  const { signal } = await store.lock(randomUUID()).acquire();
  expect(signal.aborted).toBe(false);
});

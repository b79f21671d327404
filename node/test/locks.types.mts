// Type tests for locks. This file is compiled against the types in dist/, but never run.
import { BusyError, type Guard, LeaselockError, open } from "leaselock";

const lock = open("memory:///").lock("a", { ttlMs: undefined });

export const token: number = await lock.run(async ({ token }: Guard) => token);

export async function use(): Promise<string | undefined> {
  try {
    await using guard = await lock.tryAcquire();
    return guard?.previous?.ended;
  } catch (error) {
    if (error instanceof BusyError) return error.holder?.owner.label;
    return error instanceof LeaselockError ? error.code : undefined;
  }
}

// @ts-expect-error: only `run` releases the guard of its work.
await lock.run((guard) => guard.release());
// @ts-expect-error: durations have their unit in their names.
await lock.acquire({ timeout: 5 });

export async function forgetAnAwait(): Promise<void> {
  // @ts-expect-error: a promise cannot be disposed, so the lock would stay held.
  await using _promise = lock.acquire();
  // @ts-expect-error: a release is asynchronous.
  using _guard = await lock.acquire();
}

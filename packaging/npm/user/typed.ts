// This file is type-checked, both as an ES module and as CommonJS, but never run. Each expected error proves that the
// compiler found a real type, because `any` would accept the line.
import { BusyError, open } from "leaselock";
import { FakeStore } from "leaselock/testing";

export async function useLocks(): Promise<number> {
  const store = open("memory:");
  // @ts-expect-error Durations are numbers.
  store.lock("demo", { ttlMs: "10s" });

  const receipt = await store.once("payment").run(({ key }) => ({ key, cents: 100 }));
  // @ts-expect-error The result has the type of the work.
  receipt.dollars;

  try {
    await using guard = await new FakeStore().store.lock("demo").acquire({ timeoutMs: 0 });
    // @ts-expect-error A token is a number.
    guard.token.length;
    return receipt.cents;
  } catch (error) {
    if (error instanceof BusyError) return error.holder?.token ?? 0;
    throw error;
  }
}

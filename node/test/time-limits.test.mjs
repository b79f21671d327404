// Tests how a `maxHoldMs` that ends before the work can start reaches Node.js. The rule is tested in tests/it.
import assert from "node:assert/strict";
import { test } from "node:test";
import { ItemsFailedError } from "leaselock";
import { emulator, never } from "./support.mjs";

// Shorter than any write to the emulator.
const TOO_SHORT = { maxHoldMs: 1 };

test("items fail if claiming them uses up maxHoldMs", async (t) => {
  const store = emulator(t, "MINISTACK");
  if (!store) return;

  const running = store.each("batch", TOO_SHORT).run(["a", "b"], never);

  await assert.rejects(running, (error) => error instanceof ItemsFailedError && error.report.failures.length === 2);
});

test("a leader whose campaign uses up maxHoldMs does not campaign again", async (t) => {
  const store = emulator(t, "MINISTACK");
  if (!store) return;

  const leading = store.election("leader", TOO_SHORT).lead(never);

  await assert.rejects(leading, { code: "Lost", reason: "max_hold" });
});

import assert from "node:assert/strict";
import { test } from "node:test";
import { inspect } from "node:util";
import { twoProcesses } from "./support.mjs";

const TEXT = "pr ##[warning]MARK \u202e";

function assertHarmless(error) {
  const printed = inspect(error, { depth: null });
  assert.match(printed, /MARK/);
  assert.doesNotMatch(printed, /##\[|\u202e/);
}

test("a printed BusyError has no command from its holder", async (t) => {
  const [store, other] = twoProcesses(t);
  const guard = await other.lock("a", { owner: TEXT }).acquire();

  const error = await store
    .lock("a")
    .acquire({ timeoutMs: 1 })
    .catch((thrown) => thrown);

  assertHarmless(error);
  assert.equal(error.holder.owner.label, TEXT);
  await guard.release();
});

test("a printed ItemsFailedError has no command from its prefix or items", async (t) => {
  const [store] = twoProcesses(t);
  const fail = () => Promise.reject(new Error("no"));

  const error = await store
    .each("b ##[error]", { maxAttempts: 1 })
    .run([TEXT], fail)
    .catch((thrown) => thrown);

  assertHarmless(error);
  assert.equal(error.report.failures[0].item, TEXT);
});

// Runs runner-suite.mjs in Jest and Vitest. Both give tests their own copy of `process.env`, and can fake timers.

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { describe, test } from "node:test";
import { transformSync } from "esbuild";

import { awsVariables, bareUrl, newFolder, Program, project, RUNTIMES, rival, wrongStore } from "./harness.mjs";
import { PATIENCE_MS } from "./stage.mjs";

const suite = readFileSync(new URL("runner-suite.mjs", import.meta.url), "utf8");
const testsInSuite = suite.match(/^test\(/gm).length;

/** Runs the suite as two files, so that the runner loads the package twice. Returns the runner's output. */
async function runSuite(t, [program, ...options], { extension, code }) {
  const folder = newFolder();
  writeFileSync(join(folder, "package.json"), JSON.stringify({ jest: { transform: {} } }));
  for (const file of ["first", "second"]) writeFileSync(join(folder, `${file}.test.${extension}`), code);

  const storeOfShell = await wrongStore(t);
  const env = {
    ...awsVariables,
    AWS_ENDPOINT_URL: storeOfShell.endpoint,
    ENDPOINT_OF_TEST: awsVariables.AWS_ENDPOINT_URL,
    STORE: bareUrl,
    NAME: randomUUID(),
    // The runners write their caches here.
    TMPDIR: newFolder(),
  };
  const command = [...RUNTIMES.node, join(project, "../node_modules", program), ...options];
  const runner = new Program(t, [...command, `--testTimeout=${PATIENCE_MS}`], { cwd: folder, env });
  await runner.ends();

  assert.match(runner.output, new RegExp(`Tests:? +${2 * testsInSuite} passed`));
  assert.equal(storeOfShell.requests, 0);
  assert.equal((await rival.lock(env.NAME).inspect()).history.length, 2);
  return runner.output;
}

describe("test runners", { concurrency: 2 }, () => {
  test("Jest", async (t) => {
    const { code } = transformSync(suite, { format: "cjs" });
    const output = await runSuite(t, ["jest/bin/jest.js", "--detectOpenHandles"], { extension: "js", code });
    // Allow leaselock's own warnings, which a busy host can trigger.
    assert.doesNotMatch(output, /did not exit|(?<!Leaselock)Warning/);
    // Jest can't tell that our reference to the credentials provider is weak, so it lists it as an open handle. That
    // must be the only kind it lists.
    const handles = output.split("●").slice(1);
    assert.deepEqual(
      handles.filter((handle) => !handle.includes("at useCredentials")),
      [],
    );
  });

  for (const pool of ["forks", "threads", "vmThreads"]) {
    test(`Vitest with ${pool}`, async (t) => {
      const command = ["vitest/vitest.mjs", "run", "--globals", `--pool=${pool}`, "--maxWorkers=1"];
      await runSuite(t, command, { extension: "mjs", code: suite });
    });
  }
});

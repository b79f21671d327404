// Tests Node.js, Python and the CLI against one store. LEASELOCK_COMMAND must be the path of the CLI, and `python3`
// must be able to import the Python package.
import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { randomUUID } from "node:crypto";
import { once as event } from "node:events";
import { appendFileSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { test } from "node:test";
import { setTimeout } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import { open } from "leaselock";
import { directory, never, until, withCode } from "./support.mjs";

const { LEASELOCK_COMMAND: COMMAND, LEASELOCK_TEST_MINIO: MINIO, LEASELOCK_TEST_NO_SKIPS: NO_SKIPS } = process.env;
const skip = !NO_SKIPS && !(COMMAND && MINIO) && "it needs the command, the Python package and MinIO: run ./test node";

const settings = (url) => ({ env: { ...process.env, LEASELOCK_STORE: url, PYTHONUTF8: "1" }, timeout: 120_000 });

function newBucketPrefix() {
  const url = new URL(MINIO);
  url.pathname = `${url.pathname.replace(/\/$/, "")}/node-${randomUUID()}`;
  return url.href;
}

function command(url, ...words) {
  return promisify(execFile)(COMMAND, words, settings(url));
}

/** Runs a Python program with `store` already open, and returns its stdout. */
async function python(url, program, ...words) {
  const start = "import json, os, sys, time, leaselock\nstore = leaselock.open(os.environ['LEASELOCK_STORE'])\n";
  return (await promisify(execFile)("python3", ["-c", start + program, ...words], settings(url))).stdout;
}

test("all three contend for one lock, and hold it in turns with rising tokens", { skip }, async (t) => {
  const url = newBucketPrefix();
  const log = join(fileURLToPath(directory(t)), "log");
  const lock = open(url).lock("shared", { owner: "node", fair: true });
  const rounds = [1, 2, 3];

  const inNode = async () => {
    for (const _ of rounds) {
      await lock.run(async ({ token }) => {
        appendFileSync(log, `node ${token} in\n`);
        await setTimeout(50);
        appendFileSync(log, `node ${token} out\n`);
      });
    }
  };
  const program = `
for _ in range(${rounds.length}):
    with store.lock("shared", owner="python", fair=True) as guard, open(sys.argv[1], "a", buffering=1) as log:
        print("python", guard.token, "in", file=log)
        time.sleep(0.05)
        print("python", guard.token, "out", file=log)
`;
  const script = 'echo "command $LEASELOCK_TOKEN in" >>"$0"; sleep 0.05; echo "command $LEASELOCK_TOKEN out" >>"$0"';
  const inCommand = async () => {
    for (const _ of rounds)
      await command(url, "run", "--fair", "--owner=command", "shared", "--", "sh", "-c", script, log);
  };

  // Hold the lock until Python and the CLI are in the queue, so that all three really contend.
  const first = await lock.acquire();
  const all = Promise.all([inNode(), python(url, program, log), inCommand()]);
  const areOthersWaiting = async () => {
    const waiters = (await lock.inspect()).waiters.map(({ owner }) => owner.label);
    return waiters.includes("python") && waiters.includes("command");
  };
  await Promise.race([all, until(areOthersWaiting)]).finally(first.release);
  await all;

  const turns = [...readFileSync(log, "utf8").matchAll(/^(\w+) (\d+) in\n\1 \2 out\n/gm)];
  const tokens = turns.map(([, , token]) => Number(token));
  assert.equal(turns.length, 3 * rounds.length, readFileSync(log, "utf8"));
  assert.deepEqual(
    tokens,
    [...new Set(tokens)].toSorted((one, other) => one - other),
  );
});

/**
 * One caller per language. Each calls `once` with the same request, spelled in its own way, and returns the result or
 * "mismatch". The result names the language that ran the work.
 */
const callers = {
  async node(url, key, cents) {
    const fingerprint = { to: "Zoë 😀", cents, rate: 0.1, id: 2n ** 63n + 1n, big: 1e21, 10: [null], 9: {} };
    const work = () => ({ by: "node", text: "Zoë 😀\n", numbers: [5, 0.1, 1e-7, -9007199254740991], none: null });
    try {
      return await open(url).once(key, { fingerprint }).run(work);
    } catch (error) {
      if (error.code === "FingerprintMismatch") return "mismatch";
      throw error;
    }
  },

  async python(url, key, cents) {
    const program = `
request = {"9": {}, "10": [None], "id": 2**63 + 1, "big": 10**21, "cents": float(sys.argv[2]), "to": "Zoë 😀", "rate": 0.1}
result = {"numbers": [5.0, 0.1, 1e-7, 1 - 2**53], "none": None, "text": "Zoë 😀\\n", "by": "python"}
try:
    print(json.dumps(store.once(sys.argv[1], fingerprint=request).run(lambda: result)))
except leaselock.FingerprintMismatch:
    print('"mismatch"')
`;
    return JSON.parse(await python(url, program, key, String(cents)));
  },

  async command(url, key, cents) {
    const members = `"rate": 1e-1, "big": 1E21, "id": 9223372036854775809, "cents": ${cents}.00, "9": {}, "10": [null]`;
    const request = `{ ${members}, "to": "Zo\\u00eb \\ud83d\\ude00" }`;
    const result =
      '{"by":"command","none":null,"numbers":[5,1e-1,0.0000001,-9007199254740991],"text":"Zo\\u00eb 😀\\n"}';
    const hold = spawn(COMMAND, ["hold", "--once", "--fingerprint", request, key], settings(url));
    const closed = event(hold, "close");

    let answer = JSON.parse(result);
    for await (const line of createInterface(hold.stdout)) {
      const message = JSON.parse(line);
      if (message.event === "held") hold.stdin.write(`finish ${result}\n`);
      if (message.event === "done") answer = message.result;
    }
    const [code] = await closed;
    if (code === 65) return "mismatch";
    assert.equal(code, 0);
    return answer;
  },
};

for (const [writer, write] of Object.entries(callers)) {
  test(`all three get the result of ${writer}, and know its fingerprint`, { skip }, async (t) => {
    const url = directory(t);
    const expected = { by: writer, text: "Zoë 😀\n", numbers: [5, 0.1, 1e-7, -9007199254740991], none: null };

    assert.deepEqual(await write(url, "pay/Zoë", 999), expected);
    for (const [reader, read] of Object.entries(callers)) {
      assert.deepEqual(await read(url, "pay/Zoë", 999), expected, reader);
      assert.equal(await read(url, "pay/Zoë", 998), "mismatch", reader);
    }
  });
}

test("of three callers at once, one runs the work", { skip }, async (t) => {
  const url = directory(t);

  const results = await Promise.all(Object.values(callers).map((call) => call(url, "pay/1", 999)));

  assert.deepEqual(results, Array(3).fill(results[0]));
  assert.ok(results[0].by in callers);
});

test("an integer that JavaScript would round is no result", { skip }, async (t) => {
  const url = directory(t);
  await python(url, "store.once('a').run(lambda: {'id': 2**53 + 1})");

  await assert.rejects(open(url).once("a").run(never), withCode("ResultMissing", /integer 9007199254740993/));

  await python(url, "store.once_per('job', '3650d', timezone='UTC').run(lambda: 2**53 + 1)");
  const job = open(url).oncePer("job", "3650d", { timezone: "UTC" });
  await assert.rejects(job.run(never), withCode("ResultMissing", /integer 9007199254740993/));
});

test("an item of each has the same key in all three", { skip }, async (t) => {
  const url = directory(t);
  const items = ["in/Zoë 1.csv", 7];
  await open(url)
    .each("job")
    .run(items, () => {});

  await python(url, "store.each('job').run(json.loads(sys.argv[1]), sys.exit)", JSON.stringify(items));
  const each = command(url, "each", "job", "--", "false");
  each.child.stdin.end(items.join("\n"));
  await each;
});

// Runs both programs from docs/tasks/from-redlock.md against a real Redis and MinIO, and injects the faults listed in
// that page's table.
//
// `./test redlock` installs the programs, builds the package, and starts MinIO.
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { mkdirSync, mkdtempSync, readFileSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { connect, createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { describe, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

const ROOT = join(import.meta.dirname, "../..");
const PAGE = readFileSync(join(ROOT, "docs/tasks/from-redlock.md"), "utf8");
const [REDLOCK, LEASELOCK] = [...PAGE.matchAll(/```js\n(.*?)```/gs)].map((match) => match[1]);
/** How long a fault lasts: longer than the page's 10 s locks plus leaselock's takeover margin. */
const TROUBLE_MS = 16_000;

/** A worker that prints each step, and stays in `prepare` until a byte arrives on stdin. */
const WORKER = `
  import { once } from "node:events";
  import { readSync, writeSync } from "node:fs";
  import { withInvoice } from "./program.mjs";

  const say = (line) => writeSync(1, line + "\\n");
  async function prepare() {
    say("preparing");
    if (process.argv[2] === "waiting") await once(process.stdin, "data");
    // A frozen process also wakes up in this call, and so reaches its check before any timer has run.
    if (process.argv[2] === "blocking") readSync(0, Buffer.alloc(1));
  }
  await withInvoice(42, prepare, () => say("sent")).catch((error) => say(error.name));
  process.exit();
`;

function start(t, command, words, env) {
  const child = spawn(command, words, { env: { ...process.env, ...env }, stdio: ["pipe", "pipe", "inherit"] });
  t.after(() => child.kill("SIGKILL"));
  const lines = createInterface({ input: child.stdout })[Symbol.asyncIterator]();
  return { child, nextLine: async () => (await lines.next()).value };
}

/** Starts a TCP relay to `server`. While `isCut` is set, connections stay open but all data is dropped. */
async function startNetwork(t, server) {
  const network = { isCut: false };
  const relay = createServer((near) => {
    const far = connect(server);
    for (const [from, to] of [
      [near, far],
      [far, near],
    ]) {
      from.on("data", (data) => {
        if (!network.isCut) to.write(data);
      });
      from.on("error", () => {}).on("close", () => to.destroy());
    }
  });
  t.after(() => relay.close());
  await once(relay.listen(0, "127.0.0.1"), "listening");
  network.address = `127.0.0.1:${relay.address().port}`;
  return network;
}

async function withRedis(t, folder) {
  const path = join(folder, "redis");
  const redis = start(t, "redis-server", ["--port", "0", "--unixsocket", path, "--save", ""]);
  let line = "";
  while (!/ready to accept connections/i.test(line)) {
    line = await redis.nextLine();
    assert.notEqual(line, undefined, "Redis has ended");
  }
  const network = await startNetwork(t, { path });
  return { program: REDLOCK, network, env: { REDIS_URL: `redis://${network.address}` } };
}

async function withMinio(t) {
  const url = process.env.LEASELOCK_TEST_MINIO.replace("?", `/redlock-${randomUUID()}?`);
  const [address, host, port] = url.match(/(127\.0\.0\.1):(\d+)/);
  const network = await startNetwork(t, { host, port });
  return { program: LEASELOCK, network, env: { LEASELOCK_STORE: url.replace(address, network.address) } };
}

/** Injects a fault. Returns what the holder prints afterwards, and whether a rival sent the invoice meanwhile. */
async function play(t, withServer, trouble) {
  const folder = mkdtempSync(join(tmpdir(), "redlock-"));
  t.after(() => rmSync(folder, { recursive: true }));
  const { program, network, env } = await withServer(t, folder);
  mkdirSync(join(folder, "node_modules"));
  symlinkSync(join(ROOT, "node"), join(folder, "node_modules/leaselock"));
  for (const name of ["ioredis", "redlock"]) {
    symlinkSync(join(process.env.NODE_PATH, name), join(folder, "node_modules", name));
  }
  writeFileSync(join(folder, "program.mjs"), program);
  writeFileSync(join(folder, "worker.mjs"), WORKER);
  const startWorker = (how) => start(t, process.execPath, [join(folder, "worker.mjs"), how], env);

  const holder = startWorker(trouble === "cut off" ? "waiting" : "blocking");
  assert.equal(await holder.nextLine(), "preparing");
  if (trouble === "frozen") holder.child.kill("SIGSTOP");
  if (trouble === "cut off") network.isCut = true;
  await sleep(TROUBLE_MS);

  const outcome = {};
  if (trouble !== "cut off") {
    const rival = startWorker("at once");
    const first = await rival.nextLine();
    outcome.rival = first === "preparing" ? await rival.nextLine() : first;
  }
  holder.child.stdin.write("\n");
  holder.child.kill("SIGCONT");
  outcome.holder = await holder.nextLine();
  return outcome;
}

describe("the table of the page", { concurrency: true, timeout: 240_000 }, () => {
  for (const [trouble, withRedlock, withLeaselock] of [
    ["blocked", { holder: "sent", rival: "sent" }, { holder: "sent", rival: "BusyError" }],
    ["frozen", { holder: "sent", rival: "sent" }, { holder: "LostError", rival: "sent" }],
    ["cut off", { holder: "sent" }, { holder: "LostError" }],
  ]) {
    test(`${trouble} with redlock`, async (t) => assert.deepEqual(await play(t, withRedis, trouble), withRedlock));
    test(`${trouble} with leaselock`, async (t) => assert.deepEqual(await play(t, withMinio, trouble), withLeaselock));
  }
});

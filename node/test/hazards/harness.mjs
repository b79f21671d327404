// Starts programs in the project that run.sh has made, and watches their locks from outside.

import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { mkdtempSync } from "node:fs";
import { createServer } from "node:http";
import { createRequire } from "node:module";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";

import { Messages, PATIENCE_MS, until, writeScene } from "./stage.mjs";

/** As in tests/support/src/timing.rs: a lease that survives a stall of the host, and that a test can wait out. */
export const SHORT_TTL_MS = 10_000;

export const target = fileURLToPath(new URL("../../../target", import.meta.url));

/** The command line of each runtime. */
export const RUNTIMES = {
  "node-20": [`${target}/node-20/bin/node`, "--expose-gc"],
  "node-26": [`${target}/node-26/bin/node`, "--expose-gc"],
  bun: [`${target}/other-runtimes/node_modules/.bin/bun`, "--expose-gc", "--no-install"],
  deno: [`${target}/other-runtimes/node_modules/deno/deno`, "run", "--allow-all", "--v8-flags=--expose-gc"],
};

export function variable(name) {
  assert.ok(process.env[name], `${name} is not set; run these tests with ./test slow-node or ./test node-neighbours`);
  return process.env[name];
}

/** A folder in which the package is installed. */
export const project = variable("LEASELOCK_PROJECT");

const minio = new URL(variable("LEASELOCK_TEST_MINIO"));

/** The store without its settings, the variables that have these, and both together. */
export const bareUrl = `s3://${minio.host}/node-hazards/${randomUUID()}`;
export const awsVariables = {
  AWS_ENDPOINT_URL: minio.searchParams.get("aws_endpoint"),
  AWS_REGION: minio.searchParams.get("aws_region"),
  AWS_ALLOW_HTTP: "true",
  AWS_ACCESS_KEY_ID: minio.searchParams.get("aws_access_key_id"),
  AWS_SECRET_ACCESS_KEY: minio.searchParams.get("aws_secret_access_key"),
};
export const url = bareUrl + minio.search;

export const { open } = createRequire(join(project, "package.json"))("leaselock");

/** The same store, as this process sees it. */
export const rival = open(url);

/** The programs get nothing else of our environment, and find no cloud and nobody to report their usage to. */
const environment = {
  PATH: `${target}/node-26/bin:${process.env.PATH}`,
  HOME: project,
  NO_COLOR: "1",
  AWS_EC2_METADATA_SERVICE_ENDPOINT: "http://127.0.0.1:9",
  DENO_NO_UPDATE_CHECK: "1",
  DO_NOT_TRACK: "1",
  NEXT_TELEMETRY_DISABLED: "1",
};

export const newFolder = () => mkdtempSync(join(project, "test-"));

/** A child process, which is killed at the end of the test `t`. */
export class Program {
  /** What it has written to stdout and stderr. */
  output = "";
  #child;
  #end;

  constructor(t, [file, ...words], { cwd, env }) {
    this.#child = spawn(file, words, { cwd, env: { ...environment, ...env }, stdio: ["ignore", "pipe", "pipe"] });
    for (const stream of [this.#child.stdout, this.#child.stderr]) {
      stream.on("data", (data) => (this.output += data));
    }
    this.#child.on("error", (error) => (this.output += error));
    this.#child.on("close", (code, signal) => (this.#end = signal ?? code));
    t.after(() => this.kill("SIGKILL"));
  }

  kill(signal) {
    this.#child.kill(signal);
  }

  /** Waits for a condition, and fails if the program ends without it. */
  runsUntil(what, condition, everyMs) {
    const conditionOrEnd = async () => {
      const end = this.#end;
      const found = await condition();
      assert.ok(found || end === undefined, `the program ended with ${end} before ${what}:\n${this.output}`);
      return found;
    };
    return until(what, conditionOrEnd, everyMs);
  }

  /** Waits until it ends by itself, with this exit code or signal. */
  async ends(expected = 0) {
    await until("the end of the program", () => this.#end !== undefined);
    assert.equal(this.#end, expected, `the program ended with ${this.#end}, not ${expected}:\n${this.output}`);
  }
}

/** A running scene. See stage.mjs. */
export class Scene extends Program {
  #messages;

  constructor(t, runtime, scene, { input, env } = {}) {
    const setting = { folder: newFolder(), url, name: randomUUID(), input, topic: "result" };
    super(t, [...RUNTIMES[runtime], writeScene(scene, setting)], { cwd: setting.folder, env });
    this.#messages = new Messages(setting.folder);
    /** The name that the scene uses for its lock. */
    this.name = setting.name;
  }

  tell(topic) {
    this.#messages.tell(topic);
  }

  async hear(topic) {
    await this.runsUntil(`the message "${topic}"`, () => this.#messages.has(topic));
    return this.#messages.hear(topic);
  }

  /** What the scene has returned. The program must then end by itself, so this notices whatever keeps it alive. */
  async result() {
    await this.ends();
    return this.hear("result");
  }

  /** Waits until the record of a lock or key fulfils a condition. */
  sees(what, lock, condition) {
    return this.runsUntil(what, async () => condition(await lock.inspect()), 250);
  }

  /** Waits for two further renewals, of which at most one can have been on its way already. */
  async renews(lock) {
    const [before] = (await lock.inspect()).holders;
    assert.ok(before, "nobody holds the lock");
    await this.sees("two renewals", lock, ({ holders: [holder] }) => {
      assert.equal(holder?.id, before.id, "the holder has gone");
      return holder.renewals >= before.renewals + 2;
    });
  }
}

/** Acquires a lock, also if that has to wait for its expiry, and tells how the hold before has ended. */
export function previousEnd(name) {
  return rival.lock(name).run(({ previous }) => previous?.ended ?? null, { timeoutMs: PATIENCE_MS });
}

export const run = promisify(execFile);

/** Takes a lock away, as an operator does. */
export function breakLease(name) {
  return run(variable("LEASELOCK_COMMAND"), ["--store", url, "--config=", "break", "--force", name]);
}

/** Lets a server listen on the loopback interface until the end of the test, and returns its address. */
export async function listen(t, server) {
  const sockets = [];
  server.on("connection", (socket) => sockets.push(socket));
  t.after(() => {
    server.close();
    for (const socket of sockets) socket.destroy();
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  return `127.0.0.1:${server.address().port}`;
}

/** A server that counts requests which were meant for another store. */
export async function wrongStore(t) {
  const store = { requests: 0 };
  const server = createServer((_, response) => {
    store.requests += 1;
    response.writeHead(403).end();
  });
  store.endpoint = `http://${await listen(t, server)}`;
  return store;
}

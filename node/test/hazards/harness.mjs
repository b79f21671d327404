// Starts programs in the project that run.sh creates, and observes their locks from the test process.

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

/**
 * A TTL long enough to survive a host stall, but short enough for a test to wait out. See tests/support/src/timing.rs.
 */
export const SHORT_TTL_MS = 10_000;

export const target = fileURLToPath(new URL("../../../target", import.meta.url));

/** The command line that starts each runtime. */
export const RUNTIMES = {
  node: [`${target}/node/bin/node`, "--expose-gc"],
  bun: [`${target}/other-runtimes/node_modules/.bin/bun`, "--expose-gc", "--no-install"],
  deno: [`${target}/other-runtimes/node_modules/deno/deno`, "run", "--allow-all", "--v8-flags=--expose-gc"],
};

export function variable(name) {
  assert.ok(process.env[name], `${name} is not set; run these tests with ./test slow-node or ./test node-neighbours`);
  return process.env[name];
}

/** A directory in which the package is installed. */
export const project = variable("LEASELOCK_PROJECT");

const minio = new URL(variable("LEASELOCK_TEST_MINIO"));

/** The store URL without its settings. `awsVariables` has the settings as variables, and `url` has them inline. */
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

/** The test process's own handle to the store that the programs use. */
export const rival = open(url);

/** The base environment for programs. They inherit nothing else, can't find a cloud, and send no telemetry. */
const environment = {
  PATH: `${target}/node/bin:${process.env.PATH}`,
  HOME: project,
  NO_COLOR: "1",
  AWS_EC2_METADATA_SERVICE_ENDPOINT: "http://127.0.0.1:9",
  DENO_NO_UPDATE_CHECK: "1",
  DO_NOT_TRACK: "1",
  NEXT_TELEMETRY_DISABLED: "1",
};

export const newFolder = () => mkdtempSync(join(project, "test-"));

/** A child process that is killed when test `t` ends. */
export class Program {
  /** Everything the program has written to stdout and stderr. */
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

  /** Waits for `condition`, and fails if the program exits first. */
  runsUntil(what, condition, everyMs) {
    const conditionOrEnd = async () => {
      const end = this.#end;
      const found = await condition();
      assert.ok(found || end === undefined, `the program ended with ${end} before ${what}:\n${this.output}`);
      return found;
    };
    return until(what, conditionOrEnd, everyMs);
  }

  /** Waits for the program to exit by itself, and asserts its exit code or signal. */
  async ends(expected = 0) {
    await until("the end of the program", () => this.#end !== undefined);
    assert.equal(this.#end, expected, `the program ended with ${this.#end}, not ${expected}:\n${this.output}`);
  }
}

/** A running scene: a function that runs as its own program. See stage.mjs. */
export class Scene extends Program {
  #messages;

  constructor(t, runtime, scene, { input, env } = {}) {
    const setting = { folder: newFolder(), url, name: randomUUID(), input, topic: "result" };
    super(t, [...RUNTIMES[runtime], writeScene(scene, setting)], { cwd: setting.folder, env });
    this.#messages = new Messages(setting.folder);
    /** The lock name that the scene uses. */
    this.name = setting.name;
  }

  tell(topic) {
    this.#messages.tell(topic);
  }

  async hear(topic) {
    await this.runsUntil(`the message "${topic}"`, () => this.#messages.has(topic));
    return this.#messages.hear(topic);
  }

  /** Returns the scene's result. The program must exit by itself, so this also catches anything that keeps it alive. */
  async result() {
    await this.ends();
    return this.hear("result");
  }

  /** Waits until the record of a lock or key satisfies `condition`. */
  sees(what, lock, condition) {
    return this.runsUntil(what, async () => condition(await lock.inspect()), 250);
  }

  /** Waits for two more renewals. At most one can already be in flight, so the other must be new. */
  async renews(lock) {
    const [before] = (await lock.inspect()).holders;
    assert.ok(before, "nobody holds the lock");
    await this.sees("two renewals", lock, ({ holders: [holder] }) => {
      assert.equal(holder?.id, before.id, "the holder has gone");
      return holder.renewals >= before.renewals + 2;
    });
  }
}

/** Acquires a lock, waiting for it to expire if necessary, and returns how the previous hold ended. */
export function previousEnd(name) {
  return rival.lock(name).run(({ previous }) => previous?.ended ?? null, { timeoutMs: PATIENCE_MS });
}

export const run = promisify(execFile);

/** Breaks a lease with the CLI, as an operator would. */
export function breakLease(name) {
  return run(variable("LEASELOCK_COMMAND"), ["--store", url, "--config=", "break", "--force", name]);
}

/** Makes `server` listen on the loopback interface until the test ends, and returns its address. */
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

/** Starts a decoy store that counts requests, all of which should have gone to a different store. */
export async function wrongStore(t) {
  const store = { requests: 0 };
  const server = createServer((_, response) => {
    store.requests += 1;
    response.writeHead(403).end();
  });
  store.endpoint = `http://${await listen(t, server)}`;
  return store;
}

// Runs handlers in the AWS Lambda runtime interface client, against a fake Lambda service.
// tests/interop/test_deadlines.py takes the README.md handler through outages and time limits.

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { readFileSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import { connect, createServer as createRelay } from "node:net";
import { join } from "node:path";
import { pipeline } from "node:stream";
import { json } from "node:stream/consumers";
import { describe, test } from "node:test";
import { setTimeout } from "node:timers/promises";

import {
  listen,
  newFolder,
  open,
  Program,
  previousEnd,
  project,
  rival,
  SHORT_TTL_MS,
  target,
  url,
} from "./harness.mjs";
import { Messages, PATIENCE_MS } from "./stage.mjs";

const README = readFileSync(new URL("../../README.md", import.meta.url), "utf8");
const README_HANDLER = README.match(/^\/\/ index\.mjs\n.*?(?=^```)/ms)[0];

const SHOP = `export async function ship(order) {
  if (order === "unknown") throw new Error("no such order");
}`;

/**
 * Starts a proxy to `endpoint` that logs every request in `requests`, and makes the last store check look 40 days old.
 * Returns its address.
 */
async function agingLinkTo(t, endpoint, requests) {
  const { hostname, port } = new URL(endpoint);
  async function* noted(pieces) {
    for await (const piece of pieces) {
      requests.push(...(piece.toString().match(/^[A-Z]+ \/\S+(?= HTTP)/) ?? []));
      // Slow each request down, so that the store check spans several invocations.
      yield await setTimeout(50, piece);
    }
  }
  async function* aged(pieces) {
    for await (const piece of pieces) {
      const text = piece.toString("latin1").replace(/\d{10}(?= (true|false) )/, (seconds) => seconds - 40 * 86400);
      yield Buffer.from(text, "latin1");
    }
  }
  const relay = createRelay((client) => pipeline(client, noted, connect(port, hostname), aged, client, () => {}));
  return `http://${await listen(t, relay)}`;
}

/**
 * One function instance, plus the part of the Lambda Runtime API that it uses to fetch invocations and post results.
 */
class Instance {
  #idleClients = [];
  #results = new Map();
  #freezes;

  /**
   * Starts an instance that runs `handler`. Like a scene (see stage.mjs), the handler can't capture variables. It
   * receives the event, a store and `Messages`.
   */
  static start(t, handler, env) {
    const folder = newFolder();
    writeFileSync(
      join(folder, "index.mjs"),
      `import { open } from "leaselock";
      import { Messages } from ${JSON.stringify(import.meta.resolve("./stage.mjs"))};
      const shared = { store: open(${JSON.stringify(url)}), messages: new Messages(${JSON.stringify(folder)}) };
      export const handler = async (event) => (${handler})(event, shared);`,
    );
    return Instance.#startIn(t, folder, env);
  }

  /** Starts an instance that runs the README.md handler against the store at `storeUrl`. */
  static ofReadme(t, storeUrl) {
    const folder = newFolder();
    writeFileSync(join(folder, "index.mjs"), README_HANDLER);
    writeFileSync(join(folder, "shop.mjs"), SHOP);
    return Instance.#startIn(t, folder, { LEASELOCK_STORE: storeUrl });
  }

  static async #startIn(t, folder, env = {}) {
    const instance = new Instance();
    instance.messages = new Messages(folder);
    // Lambda never freezes an instance that serves concurrent invocations.
    instance.#freezes = !env.AWS_LAMBDA_MAX_CONCURRENCY;
    const api = createServer((request, response) => instance.#serve(request, response));
    const variables = {
      AWS_LAMBDA_RUNTIME_API: await listen(t, api),
      AWS_LAMBDA_FUNCTION_NAME: "example",
      AWS_LAMBDA_FUNCTION_VERSION: "$LATEST",
      AWS_LAMBDA_FUNCTION_MEMORY_SIZE: "128",
      AWS_LAMBDA_LOG_GROUP_NAME: "example",
      AWS_LAMBDA_LOG_STREAM_NAME: "example",
      LAMBDA_TASK_ROOT: folder,
      _HANDLER: "index.handler",
    };
    // The client has a native addon, so run it with the Node.js version that installed it.
    const command = [`${target}/node/bin/node`, join(project, "../node_modules/aws-lambda-ric/index.mjs")];
    instance.program = new Program(t, command, { env: { ...variables, ...env } });
    return instance;
  }

  async #serve(request, response) {
    if (request.method === "GET") {
      this.#idleClients.push(response);
      return;
    }
    const result = await json(request);
    // Freeze as early as possible, so that nothing can finish in the background.
    if (this.#freezes) this.program.kill("SIGSTOP");
    response.writeHead(202).end();
    // The path ends with the invocation id, followed by "response" or "error".
    const [id, kind] = request.url.split("/").slice(-2);
    this.#results.set(id, { [kind]: result });
  }

  /**
   * Waits until `count` threads are asking for an invocation. Otherwise a thread that started early could take several.
   */
  awaitIdleThreads(count) {
    return this.program.runsUntil("all threads asked for a call", () => this.#idleClients.length >= count);
  }

  /** Invokes the function, and returns what the client reported: either `{ response }` or `{ error }`. */
  async call(event) {
    const id = randomUUID();
    this.program.kill("SIGCONT");
    const client = await this.program.runsUntil("it asked for a call", () => this.#idleClients.shift());
    client.writeHead(200, {
      "Lambda-Runtime-Aws-Request-Id": id,
      "Lambda-Runtime-Deadline-Ms": Date.now() + PATIENCE_MS,
      "Lambda-Runtime-Invoked-Function-Arn": "arn:aws:lambda:us-east-1:000000000000:function:example",
      "Content-Type": "application/json",
    });
    client.end(JSON.stringify(event));
    await this.program.runsUntil("the result", () => this.#results.has(id));
    return this.#results.get(id);
  }
}

describe("Lambda", { concurrency: true }, () => {
  test("a frozen function holds no key, whether its work has returned or thrown", async (t) => {
    const instance = await Instance.ofReadme(t, url);
    const order = randomUUID();
    assert.deepEqual(await instance.call({ order }), { response: null });
    assert.ok((await rival.once(`ship/${order}`).inspect()).done);
    assert.equal((await instance.call({ order: "unknown" })).error?.errorMessage, "no such order");
    assert.deepEqual((await rival.lock("ship/unknown").inspect()).holders, []);
  });

  test("freezes during the monthly check fail no call, and later calls ask only for their key", async (t) => {
    const [ownUrl, requests] = [new URL(url.replace("?", "/monthly?")), []];
    ownUrl.searchParams.set("aws_endpoint", await agingLinkTo(t, ownUrl.searchParams.get("aws_endpoint"), requests));
    await open(ownUrl.href)
      .lock("first check")
      .run(() => {});
    requests.length = 0;

    const instance = await Instance.ofReadme(t, ownUrl.href);
    const hasSent = (pattern) => requests.some((request) => pattern.test(request));
    const callUntil = (what, condition) =>
      instance.program.runsUntil(what, async () => {
        assert.deepEqual(await instance.call({ order: randomUUID() }), { response: null });
        return condition();
      });

    await callUntil("the check had begun", () => hasSent(/\/check-/));
    assert.ok(!hasSent(/^PUT .*checked-1/), "the function is frozen in its check");
    await callUntil("the check had passed", () => hasSent(/^PUT .*checked-1/));
    await callUntil("a call needed only its key", () => requests.splice(0).every((it) => it.includes("/ship/")));
  });

  test("a guard that is kept from one call to the next reports its loss", async (t) => {
    const instance = await Instance.start(t, async ({ name, ttlMs }, shared) => {
      shared.guard ??= await shared.store.lock(name, { ttlMs }).acquire();
      shared.guard.signal.throwIfAborted();
      return "held";
    });
    const event = { name: randomUUID(), ttlMs: SHORT_TTL_MS };
    assert.deepEqual(await instance.call(event), { response: "held" });
    assert.equal(await previousEnd(event.name), "expired");
    assert.equal((await instance.call(event)).error?.errorType, "LostError");
  });

  test("with AWS_LAMBDA_MAX_CONCURRENCY, four threads run the work of one key once", async (t) => {
    const handler = async ({ key, caller }, { store, messages }) => {
      const { threadId } = await import("node:worker_threads");
      const receipt = store.once(key).run(async () => {
        await messages.hear("all have called");
        return { caller };
      });
      messages.tell(caller);
      return { threadId, receipt: await receipt };
    };
    const env = { AWS_LAMBDA_MAX_CONCURRENCY: "4", AWS_LAMBDA_NODEJS_WORKER_COUNT: "4" };
    const instance = await Instance.start(t, handler, env);
    await instance.awaitIdleThreads(4);

    const [key, callers] = [randomUUID(), ["a", "b", "c", "d"]];
    const calls = Promise.all(callers.map((caller) => instance.call({ key, caller })));
    await instance.program.runsUntil("all calls had begun", () => callers.every(instance.messages.has));
    instance.messages.tell("all have called");

    const results = (await calls).map(({ response }) => response);
    assert.equal(new Set(results.map(({ threadId }) => threadId)).size, 4);
    const { done } = await rival.once(key).inspect();
    for (const { receipt } of results) assert.deepEqual(receipt, done.result);
  });
});

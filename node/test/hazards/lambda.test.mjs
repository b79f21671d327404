// Handlers in AWS's runtime client for Lambda, with a stand-in for the service.

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { writeFileSync } from "node:fs";
import { createServer } from "node:http";
import { join } from "node:path";
import { json } from "node:stream/consumers";
import { describe, test } from "node:test";

import { listen, newFolder, Program, previousEnd, project, rival, SHORT_TTL_MS, target, url } from "./harness.mjs";
import { Messages, PATIENCE_MS } from "./stage.mjs";

/** One instance of a function, and the part of Lambda's Runtime API with which it fetches calls and returns results. */
class Instance {
  #idleClients = [];
  #results = new Map();
  #freezes;

  /** Like a scene, `handler` cannot use the variables around it. It gets the event, a store and `Messages`. */
  static async start(t, handler, env = {}) {
    const folder = newFolder();
    writeFileSync(
      join(folder, "index.mjs"),
      `import { open } from "leaselock";
      import { Messages } from ${JSON.stringify(import.meta.resolve("./stage.mjs"))};
      const shared = { store: open(${JSON.stringify(url)}), messages: new Messages(${JSON.stringify(folder)}) };
      export const handler = async (event) => (${handler})(event, shared);`,
    );

    const instance = new Instance();
    instance.messages = new Messages(folder);
    // An instance that serves several calls at once is never frozen.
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
    // The client has an addon, which was built for the Node.js that has installed it.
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
    // We freeze at the earliest moment, so that nothing can finish in the background.
    if (this.#freezes) this.program.kill("SIGSTOP");
    response.writeHead(202).end();
    // The path ends with the id of the call and "response" or "error".
    this.#results.set(request.url.split("/").at(-2), result);
  }

  /** Waits until this many threads ask for a call. Otherwise one that has started early could take several. */
  awaitIdleThreads(count) {
    return this.program.runsUntil("all threads asked for a call", () => this.#idleClients.length >= count);
  }

  /** Returns what the handler has returned, or the client's report of its error. */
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
  test("a frozen function holds no lock, whether its work has returned or thrown", async (t) => {
    const instance = await Instance.start(t, ({ name, fails }, { store }) =>
      store.lock(name).run(() => (fails ? Promise.reject(new Error("declined")) : "paid")),
    );
    const lock = rival.lock(randomUUID());
    assert.equal(await instance.call({ name: lock.name }), "paid");
    assert.equal((await lock.inspect()).state, "free");
    assert.equal((await instance.call({ name: lock.name, fails: true })).errorMessage, "declined");
    assert.equal((await lock.inspect()).state, "free");
    assert.equal(await instance.call({ name: lock.name }), "paid");
  });

  test("a guard that is kept from one call to the next reports its loss", async (t) => {
    const instance = await Instance.start(t, async ({ name, ttlMs }, shared) => {
      shared.guard ??= await shared.store.lock(name, { ttlMs }).acquire();
      shared.guard.signal.throwIfAborted();
      return "held";
    });
    const event = { name: randomUUID(), ttlMs: SHORT_TTL_MS };
    assert.equal(await instance.call(event), "held");
    assert.equal(await previousEnd(event.name), "expired");
    assert.equal((await instance.call(event)).errorType, "LostError");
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

    const results = await calls;
    assert.equal(new Set(results.map(({ threadId }) => threadId)).size, 4);
    const { done } = await rival.once(key).inspect();
    for (const { receipt } of results) assert.deepEqual(receipt, done.result);
  });
});

// Runs examples/payment-service.mjs in four processes on MinIO, against a fake provider that honours idempotency keys.
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer, request as httpRequest } from "node:http";
import { dirname } from "node:path";
import { createInterface } from "node:readline";
import { json } from "node:stream/consumers";
import { test } from "node:test";
import { fileURLToPath } from "node:url";
import { open } from "leaselock";

const SERVICE = fileURLToPath(new URL("../examples/payment-service.mjs", import.meta.url));
const STORE_URL = process.env.LEASELOCK_TEST_MINIO?.replace("?", `/payments-${randomUUID()}?`);
const NO_MINIO = "LEASELOCK_TEST_MINIO is not set: see localstack/README.md";
/** The timeout is only there to stop a hung test. Under ./test, a missing emulator fails the test instead of skipping it. */
const OPTIONS = { timeout: 240_000, skip: !STORE_URL && !process.env.LEASELOCK_TEST_NO_SKIPS && NO_MINIO };
/** A TTL long enough to survive a stall, but short enough for a test to wait out. See tests/support/src/timing.rs. */
const SHORT_TTL_MS = 10_000;

/** A module preloaded into the service. On SIGUSR2, it blocks the event loop until a byte arrives on stdin. */
const BLOCKER = `
  import { readSync, writeSync } from "node:fs";
  process.on("SIGUSR2", () => {
    writeSync(1, "blocked\\n");
    readSync(0, Buffer.alloc(1));
  });
`;

class Provider {
  /** The request paths received for each user. */
  requests = {};
  /** The charge ids for each user. Grouping by user exposes a second charge even if it used a different key. */
  charges = {};
  #chargesByKey = new Map();
  #interceptions = new Map();
  #server = createServer((request, response) => this.#respond(request, response));

  async start(t) {
    t.after(() => this.#server.close().closeAllConnections());
    await once(this.#server.listen(0, "127.0.0.1"), "listening");
    return `http://127.0.0.1:${this.#server.address().port}`;
  }

  /**
   * Intercepts the user's next request to `path`. The request is processed, but its response is withheld. Resolves at
   * that point to a function that sends the response.
   */
  intercept(user, path) {
    return new Promise((resolve) => this.#interceptions.set(`${user} ${path}`, resolve));
  }

  async #respond(request, response) {
    const { pathname, searchParams } = new URL(request.url, "http://provider");
    const isCharge = pathname === "/charges";
    const body = isCharge ? await json(request) : {};
    const user = isCharge ? body.customer : searchParams.get("user");
    this.requests[user] ??= [];
    this.requests[user].push(pathname);
    const result = isCharge ? this.#charge(user, body.cents, request.headers["idempotency-key"]) : { id: user };

    // Disable keep-alive. If we closed an idle connection later, a process resuming from a freeze could fail on it.
    const send = (status = 200) => response.writeHead(status, { Connection: "close" }).end(JSON.stringify(result));
    const intercept = this.#interceptions.get(`${user} ${pathname}`);
    this.#interceptions.delete(`${user} ${pathname}`);
    if (intercept) intercept(send);
    else send();
  }

  /** Charges once per key. A repeated key returns the first charge, even if the amount differs. */
  #charge(user, cents, key) {
    assert.ok(key.length <= 40, `some providers would refuse the long key ${key}`);
    if (!this.#chargesByKey.has(key)) {
      const id = randomUUID();
      this.#chargesByKey.set(key, { id, cents });
      this.charges[user] ??= [];
      this.charges[user].push(id);
    }
    return this.#chargesByKey.get(key);
  }
}

/** One process running the service. */
class Service {
  #lines;
  #port;

  /** Starts the service and waits until it's listening. `program` is the arguments to pass to Node.js. */
  async start(t, env, program = [SERVICE]) {
    const blocker = `data:text/javascript,${encodeURIComponent(BLOCKER)}`;
    this.process = spawn(process.execPath, ["--import", blocker, ...program], {
      cwd: dirname(SERVICE),
      env: { ...process.env, ...env, PORT: "0" },
      stdio: ["pipe", "pipe", "inherit"],
    });
    t.after(() => this.process.kill("SIGKILL"));
    this.#lines = createInterface({ input: this.process.stdout })[Symbol.asyncIterator]();
    this.#port = JSON.parse(await this.#expectLine("listening on")).port;
    return this;
  }

  /** Sends one payment request. Unlike `fetch`, this always opens a new connection, so it can't hit a stale one. */
  async post(user, { cents = 999, headers = { "Idempotency-Key": "order-7" } } = {}) {
    const request = httpRequest(`http://127.0.0.1:${this.#port}/payments`, {
      method: "POST",
      headers: { ...headers, "Content-Type": "application/json" },
      agent: false,
    });
    const [response] = await once(request.end(JSON.stringify({ user, cents })), "response");
    return { status: response.statusCode, retry: "retry-after" in response.headers, body: await json(response) };
  }

  /** Pays, retrying for as long as the service asks us to, and returns the receipt. */
  async pay(user) {
    let response = await this.post(user);
    while (response.retry) response = await this.post(user);
    assert.equal(response.status, 200, response.body.message);
    return response.body;
  }

  /**
   * Returns the status of a payment request. Retries only on 503, because a stall can make a store request time out.
   */
  async statusOf(user) {
    const { status } = await this.post(user);
    return status === 503 ? await this.statusOf(user) : status;
  }

  async block() {
    this.process.kill("SIGUSR2");
    await this.#expectLine("blocked");
  }

  unblock() {
    this.process.stdin.write("\n");
  }

  /** Asserts that the service's next output line starts with `beginning`, and returns the rest of it. */
  async #expectLine(beginning) {
    const { value: line = "nothing" } = await this.#lines.next();
    assert.ok(line.startsWith(beginning), `the service printed ${line}`);
    return line.slice(beginning.length);
  }
}

async function startShop(t, env = {}) {
  assert.ok(STORE_URL, NO_MINIO);
  const store = open(STORE_URL);
  // Run the store check now, so that each process doesn't have to check the new prefix itself.
  await store.lock("first").run(() => {});

  const provider = new Provider();
  const settings = { ...env, LEASELOCK_STORE: STORE_URL, PROVIDER_URL: await provider.start(t) };
  const services = await Promise.all(Array.from({ length: 4 }, () => new Service().start(t, settings)));
  return { store, provider, services, settings };
}

/** Asserts that the user was charged once, and that all receipts are identical and refer to that charge. */
function assertPaidOnce(provider, user, receipts) {
  assert.deepEqual(provider.charges[user], [receipts[0].charge], user);
  for (const receipt of receipts) assert.deepEqual(receipt, receipts[0], user);
}

test("four healthy processes", OPTIONS, async (t) => {
  const { provider, services, settings } = await startShop(t);

  await t.test("duplicates never reach the provider, and get the same receipt", async () => {
    const users = Array.from({ length: 3 }, (_, number) => `user ${number}@example.com/ü`);

    const payTwiceEverywhere = async (user) => {
      const receipts = await Promise.all([...services, ...services].map((service) => service.pay(user)));
      receipts.push(await services[0].pay(user));
      assertPaidOnce(provider, user, receipts);
      assert.deepEqual(provider.requests[user], ["/customers", "/charges"]);
    };
    await Promise.all(users.map(payTwiceEverywhere));
  });

  await t.test("the response says whether to try again", async () => {
    const [service] = services;

    for (const [path, fromProvider, expected] of [
      ["/charges", 402, { status: 402, retry: false }],
      ["/charges", 409, { status: 503, retry: true }],
      // A 402 from the customer lookup says nothing about whether the previous attempt charged.
      ["/customers", 402, { status: 503, retry: true }],
    ]) {
      const intercepted = provider.intercept("ana", path);
      const response = service.post("ana");
      (await intercepted)(fromProvider);
      const { status, retry } = await response;
      assert.deepEqual({ status, retry }, expected);
    }
    const receipt = await service.pay("ana");

    assert.equal((await service.post("ana", { cents: 5 })).status, 422);
    assert.equal((await service.post("ana", { headers: {} })).status, 400);
    assert.equal((await service.post("ana", { headers: { "Idempotency-Key": "undefined" } })).status, 400);
    assertPaidOnce(provider, "ana", [receipt]);
  });

  await t.test("another amount does not get the receipt of an unrecorded charge", async () => {
    const [service] = services;
    const intercepted = provider.intercept("cem", "/charges");
    const first = service.post("cem");
    (await intercepted)(500);
    assert.equal((await first).status, 503);

    assert.equal((await service.post("cem", { cents: 5 })).status, 422);
    assertPaidOnce(provider, "cem", [await service.pay("cem")]);
  });

  await t.test("a retry gets its receipt after a deployment has added a field", async (t) => {
    const source = readFileSync(SERVICE, "utf8");
    const wider = source.replace("pay(key, { user, cents })", 'pay(key, { user, cents, note: "" })');
    assert.notEqual(wider, source);
    const successor = await new Service().start(t, settings, ["--input-type=module", "--eval", wider]);

    assertPaidOnce(provider, "dan", [await services[0].pay("dan"), await successor.pay("dan")]);
  });

  await t.test("a deployment lets the payment in flight finish", async () => {
    const [old, successor] = services;
    const exit = once(old.process, "exit");

    const intercepted = provider.intercept("ben", "/charges");
    const first = old.pay("ben");
    const send = await intercepted;
    old.process.kill("SIGTERM");
    send();

    assertPaidOnce(provider, "ben", [await first, await successor.pay("ben")]);
    assert.deepEqual(provider.requests.ben, ["/customers", "/charges"]);
    assert.deepEqual(await exit, [0, null]);
  });
});

test("a kill, a blocked event loop and a freeze do not charge twice", OPTIONS, async (t) => {
  const { store, provider, services } = await startShop(t, { LEASE_TTL_MS: String(SHORT_TTL_MS) });
  const [blocked, frozen, killed, healthy] = services;

  /**
   * Starts two payments in one process, and injects `fault` while both are waiting for the provider. At that point one
   * payment has been charged and the other hasn't. The provider then responds. Returns promises for the service's
   * responses.
   */
  async function strike(service, name, fault) {
    const users = [`${name}-before`, `${name}-after`];
    const intercepted = [provider.intercept(users[0], "/customers"), provider.intercept(users[1], "/charges")];
    const responses = users.map((user) => service.post(user).catch((error) => ({ status: error.code })));
    const keptBack = await Promise.all(intercepted);
    await fault();
    for (const send of keptBack) send();
    return responses;
  }

  // Block first. By the time the other two processes' leases expire, the block will have lasted longer than a TTL.
  const fromBlocked = await strike(blocked, "blocked", () => blocked.block());
  const fromFrozen = await strike(frozen, "frozen", () => frozen.process.kill("SIGSTOP"));
  const fromKilled = await strike(killed, "killed", () => killed.process.kill("SIGKILL"));

  // The clients got no response, so each retries by sending two concurrent requests.
  const repeat = (user) => Promise.all([healthy.pay(user), healthy.pay(user)]);
  const receipts = {};
  const takenOver = ["frozen-before", "frozen-after", "killed-before", "killed-after"];
  const [duplicateBefore, duplicateAfter] = await Promise.all([
    healthy.statusOf("blocked-before"),
    healthy.statusOf("blocked-after"),
    ...takenOver.map(async (user) => {
      receipts[user] = await repeat(user);
    }),
  ]);
  assert.deepEqual([duplicateBefore, duplicateAfter], [409, 409]);

  blocked.unblock();
  frozen.process.kill("SIGCONT");
  const statuses = async (responses) => (await Promise.all(responses)).map((response) => response.status);
  assert.deepEqual(await statuses(fromBlocked), [200, 200]);
  assert.deepEqual(await statuses(fromFrozen), [503, 503]);
  assert.deepEqual(await statuses(fromKilled), ["ECONNRESET", "ECONNRESET"]);
  receipts["blocked-before"] = [(await fromBlocked[0]).body];
  receipts["blocked-after"] = [(await fromBlocked[1]).body];

  for (const [user, earlier] of Object.entries(receipts)) {
    const later = await Promise.all([blocked, frozen, healthy].map((service) => service.pay(user)));
    assertPaidOnce(provider, user, [...earlier, ...later]);

    const { history } = await store.once(`payments/user-${user}/key-order-7`).inspect();
    const expired = history.filter((attempt) => attempt.ended === "expired").map((attempt) => attempt.owner.pid);
    const victim = user.startsWith("frozen") ? frozen : killed;
    assert.deepEqual(expired, takenOver.includes(user) ? [victim.process.pid] : [], user);
  }

  assert.deepEqual(provider.requests, {
    // The leases were renewed while the event loop was blocked, so no other process started these payments.
    "blocked-before": ["/customers", "/charges"],
    "blocked-after": ["/customers", "/charges"],
    // The frozen process didn't send a charge after it resumed.
    "frozen-before": ["/customers", "/customers", "/charges"],
    "killed-before": ["/customers", "/customers", "/charges"],
    // These were charged but not recorded, so only the provider's idempotency key prevented a second charge.
    "frozen-after": ["/customers", "/charges", "/customers", "/charges"],
    "killed-after": ["/customers", "/charges", "/customers", "/charges"],
  });
});

// A payment service that charges once for each idempotency key, however many processes serve it.
//
//     export LEASELOCK_STORE=s3://my-bucket/locks PROVIDER_URL=https://provider.example
//     node payment-service.mjs
//     curl localhost:8000/payments -H 'Idempotency-Key: order-7' --json '{"user": "ana", "cents": 999}'
//
// Three things work together:
//
// 1. `once` lets only one copy of a request reach the provider, and gives all copies the same receipt.
// 2. `check()` keeps a process that was frozen beyond its lease from charging when it wakes up.
// 3. The provider's own idempotency key is made from the key of the `once`. If a process dies after the charge, but
//    before it has recorded the receipt, the next attempt calls the provider again. No lock can prevent that, but
//    the provider recognises the key and does not charge again.
//
// It needs the packages express and leaselock. node/test/payment-service.test.mjs runs it in four processes.
import { createHash } from "node:crypto";

import express from "express";
import * as leaselock from "leaselock";

const { LEASELOCK_STORE, PROVIDER_URL, PORT = 8000, LEASE_TTL_MS = 30_000 } = process.env;
if (!LEASELOCK_STORE || !PROVIDER_URL) throw new Error("set LEASELOCK_STORE and PROVIDER_URL");

const store = leaselock.open(LEASELOCK_STORE);

function pay(idempotencyKey, payment) {
  // Clients choose their keys, so two users may choose the same one.
  const name = `payments/user-${leaselock.escape(payment.user)}/key-${leaselock.escape(idempotencyKey)}`;
  const once = store.once(name, {
    // The same key with another amount is an error. With all of `payment`, a deployment that adds a field with a
    // default would refuse the retries of earlier payments.
    fingerprint: { cents: payment.cents },
    retentionMs: 30 * 24 * 60 * 60_000, // After 30 days, a repeated request is a new payment.
    ttlMs: Number(LEASE_TTL_MS), // After a crash, the next attempt waits about this long.
    maxHoldMs: 120_000, // A provider that hangs must not keep the key busy forever.
    timeoutMs: 10_000, // A duplicate waits this long for the receipt.
  });

  return once.run(async ({ key, signal, check }) => {
    const customer = await callProvider(`/customers?${new URLSearchParams({ user: payment.user })}`, { signal });

    check();
    const charge = await callProvider("/charges", {
      method: "POST",
      // The key is the same in every attempt. The fencing token is not, so the provider would charge again for that.
      headers: { "Idempotency-Key": shorten(key), "Content-Type": "application/json" },
      body: JSON.stringify({ customer: customer.id, cents: payment.cents }),
      signal,
    });
    // An attempt that crashed has left no fingerprint, but the provider may return its charge.
    if ("cents" in charge && charge.cents !== payment.cents) throw new ProviderError("FingerprintMismatch", charge);
    return { charge: charge.id, cents: payment.cents, paidAt: new Date().toISOString() };
  });
}

/** Providers limit the length of a key, some to 40 characters. A digest fits, and is the same in every attempt. */
function shorten(key) {
  return createHash("sha256").update(key).digest("hex").slice(0, 32);
}

/** Its `code` is a key of `REFUSALS_BY_CODE`. It is "ProviderFailed" if we cannot tell whether the user has paid. */
class ProviderError extends Error {
  constructor(code, cause) {
    super("the request to the payment provider has failed", { cause });
    this.code = code;
  }
}

async function callProvider(path, request) {
  let response;
  try {
    response = await fetch(PROVIDER_URL + path, request);
    if (response.ok) return await response.json();
  } catch (cause) {
    throw new ProviderError("ProviderFailed", cause);
  }
  // Only a 402 for the charge says that nothing was charged. After a 409, for example, an earlier attempt may still be
  // in flight. If we reported that as a refusal, the client would pay again under a new key.
  const isDeclined = path === "/charges" && response.status === 402;
  throw new ProviderError(isDeclined ? "Declined" : "ProviderFailed", response.status);
}

/** The charge may or may not have happened. A retry with the same key is safe, and finds out. */
const TRY_AGAIN = { status: 503, message: "please try again with the same key", retry: true };

const REFUSALS_BY_CODE = {
  InvalidName: { status: 400, message: "the user or the key looks like a missing value" },
  // The client can try another card under a new key, because the provider may repeat its refusal for this one.
  Declined: { status: 402, message: "the provider has declined the payment" },
  Busy: { status: 409, message: "this payment is still under way", retry: true },
  ResultMissing: { status: 410, message: "this payment was made, but its receipt was not stored" },
  FingerprintMismatch: { status: 422, message: "this key was already used for another payment" },
  Lost: TRY_AGAIN,
  ProviderFailed: TRY_AGAIN,
  Unavailable: TRY_AGAIN,
  Unconfirmed: TRY_AGAIN,
};

const app = express();

app.post("/payments", express.json(), async (request, response) => {
  const key = request.get("Idempotency-Key");
  // A real service takes the user from its authentication, and not from the body.
  const { user, cents } = request.body ?? {};
  if (!key || typeof user !== "string" || !Number.isSafeInteger(cents) || cents <= 0) {
    response.status(400).json({ message: "send an Idempotency-Key, a user, and a positive number of cents" });
    return;
  }

  try {
    response.json(await pay(key, { user, cents }));
  } catch (error) {
    const refusal = REFUSALS_BY_CODE[error.code];
    if (!refusal) throw error; // A configuration error, such as missing credentials. It belongs in the log.
    if (refusal.retry) response.set("Retry-After", "1");
    response.status(refusal.status).json({ message: refusal.message });
  }
});

const server = app.listen(Number(PORT), "127.0.0.1", (error) => {
  if (error) throw error;
  console.log("listening on", JSON.stringify(server.address()));
});

// Without a handler, a deployment would end the payments in flight, and their keys would stay busy for the TTL.
process.once("SIGTERM", () => server.close());

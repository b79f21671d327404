// A payment service that charges once per idempotency key, no matter how many processes are serving requests.
//
//     export LEASELOCK_STORE=s3://my-bucket/locks PROVIDER_URL=https://provider.example
//     node payment-service.mjs
//     curl localhost:8000/payments -H 'Idempotency-Key: order-7' --json '{"user": "ana", "cents": 999}'
//
// It combines three safeguards:
//
// 1. `once` lets only one copy of a request reach the provider, and gives every copy the same receipt.
// 2. `check()` stops a process that was frozen past its lease from charging when it resumes.
// 3. The provider gets its own idempotency key, derived from the `once` key. If a process dies after charging but
//    before recording the receipt, the next attempt calls the provider again. No lock can prevent that, but the
//    provider recognises the key and doesn't charge twice.
//
// Requires the express and leaselock packages. node/test/payment-service.test.mjs runs the service in four processes.
import { createHash } from "node:crypto";

import express from "express";
import * as leaselock from "leaselock";

const { LEASELOCK_STORE, PROVIDER_URL, PORT = 8000, LEASE_TTL_MS = 30_000 } = process.env;
if (!LEASELOCK_STORE || !PROVIDER_URL) throw new Error("set LEASELOCK_STORE and PROVIDER_URL");

const store = leaselock.open(LEASELOCK_STORE);

function pay(idempotencyKey, payment) {
  // Scope the key to the user. Clients choose their own keys, so two users may pick the same one.
  const name = `payments/user-${leaselock.escape(payment.user)}/key-${leaselock.escape(idempotencyKey)}`;
  const once = store.once(name, {
    // Reusing a key with a different amount is an error. Don't fingerprint the whole `payment`: if a deployment added a
    // field with a default, retries of earlier payments would be rejected.
    fingerprint: { cents: payment.cents },
    retentionMs: 30 * 24 * 60 * 60_000, // After 30 days, a repeated request is a new payment.
    ttlMs: Number(LEASE_TTL_MS), // After a crash, the next attempt waits about this long.
    maxHoldMs: 120_000, // Don't let a hung provider keep the key busy forever.
    timeoutMs: 10_000, // A duplicate request waits this long for the receipt.
  });

  return once.run(async ({ key, signal, check }) => {
    const customer = await callProvider(`/customers?${new URLSearchParams({ user: payment.user })}`, { signal });

    check();
    const charge = await callProvider("/charges", {
      method: "POST",
      // Send the key, which is the same for every attempt. The fencing token changes, so it would cause a second
      // charge.
      headers: { "Idempotency-Key": shorten(key), "Content-Type": "application/json" },
      body: JSON.stringify({ customer: customer.id, cents: payment.cents }),
      signal,
    });
    // A crashed attempt leaves no fingerprint, but the provider may return that attempt's charge. So check the amount.
    if ("cents" in charge && charge.cents !== payment.cents) throw new ProviderError("FingerprintMismatch", charge);
    return { charge: charge.id, cents: payment.cents, paidAt: new Date().toISOString() };
  });
}

/**
 * Hashes a key to fit providers' length limits, which can be as low as 40 characters. The digest is the same for every
 * attempt.
 */
function shorten(key) {
  return createHash("sha256").update(key).digest("hex").slice(0, 32);
}

/**
 * An error from the provider. `code` is a key of `REFUSALS_BY_CODE`, and is "ProviderFailed" if we can't tell whether
 * the user was charged.
 */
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
  // Only a 402 response to the charge request proves that nothing was charged. After a 409, for example, an earlier
  // attempt may still be in flight. If we reported that as declined, the client would pay again under a new key.
  const isDeclined = path === "/charges" && response.status === 402;
  throw new ProviderError(isDeclined ? "Declined" : "ProviderFailed", response.status);
}

/**
 * The response when we don't know whether the charge happened. Retrying with the same key is safe, and resolves the
 * doubt.
 */
const TRY_AGAIN = { status: 503, message: "please try again with the same key", retry: true };

const REFUSALS_BY_CODE = {
  InvalidName: { status: 400, message: "the user or the key looks like a missing value" },
  // To try another card, the client should use a new key, because the provider may replay the decline for this one.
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
  // A real service would get the user from authentication, not from the request body.
  const { user, cents } = request.body ?? {};
  if (!key || typeof user !== "string" || !Number.isSafeInteger(cents) || cents <= 0) {
    response.status(400).json({ message: "send an Idempotency-Key, a user, and a positive number of cents" });
    return;
  }

  try {
    response.json(await pay(key, { user, cents }));
  } catch (error) {
    const refusal = REFUSALS_BY_CODE[error.code];
    if (!refusal) throw error; // A configuration error, such as missing credentials. Let Express log it.
    if (refusal.retry) response.set("Retry-After", "1");
    response.status(refusal.status).json({ message: refusal.message });
  }
});

const server = app.listen(Number(PORT), "127.0.0.1", (error) => {
  if (error) throw error;
  console.log("listening on", JSON.stringify(server.address()));
});

// Shut down gracefully. Otherwise a deployment would kill in-flight payments, leaving their keys busy for the TTL.
process.once("SIGTERM", () => server.close());

import assert from "node:assert/strict";
import { test } from "node:test";
import { open } from "leaselock";
import { directory, emulator, withCode } from "./support.mjs";

/** Returns the MinIO URL with its access keys removed, and the keys separately. */
function minioWithoutKeys(t) {
  if (!emulator(t, "MINIO")) return {};
  const url = new URL(process.env.LEASELOCK_TEST_MINIO);
  const keys = {
    accessKeyId: url.searchParams.get("aws_access_key_id"),
    secretAccessKey: url.searchParams.get("aws_secret_access_key"),
  };
  url.searchParams.delete("aws_access_key_id");
  url.searchParams.delete("aws_secret_access_key");
  url.pathname = `/node-${crypto.randomUUID()}`;
  return { url: url.href, keys };
}

test("open refuses wrong arguments", () => {
  assert.throws(() => open(undefined), withCode("InvalidUrl", /must be a string, not undefined/));
  assert.throws(() => open("redis://localhost"), withCode("InvalidUrl"));
  assert.throws(() => open("local"), withCode("InvalidUrl", /file:\/\/.*\/\.local\/state\/leaselock\/locks/));
  assert.throws(() => open("memory:///", { region: "x" }), withCode("InvalidOptions", /storageOptions/));
  assert.throws(() => open("memory:///", { credentials: {} }), withCode("InvalidOptions", /a function/));
  assert.throws(() => open("memory:///", { storageOptions: { region: {} } }), withCode("InvalidOptions", /region/));
  assert.throws(() => open("s3://bucket", { storageOptions: { regoin: "x" } }), withCode("InvalidUrl", /regoin/));
});

test("a directory is created only on request, and a prefix is a folder in it", async (t) => {
  const url = `${directory(t)}/new`;
  assert.throws(() => open(url), withCode("StoreNotFound"));

  await open(url, { create: true, prefix: "team" })
    .lock("a")
    .run(async () => {
      assert.equal(await open(`${url}/team`).lock("a").tryAcquire(), null);
      await open(url)
        .lock("a")
        .run(() => {}, { timeoutMs: 0 });
    });
});

test("the store's URL ends in its prefix", () => {
  assert.equal(open("memory:///a", { prefix: "b/50% off" }).url, "memory:///a/b/50%25%20off");
});

test("the store's URL has no secrets", () => {
  const store = open("s3://bucket/locks?aws_access_key_id=id&aws_secret_access_key=secret", { env: {} });

  assert.equal(store.url, "s3://bucket/locks");
});

test("the option env replaces process.env", async (t) => {
  const { url, keys } = minioWithoutKeys(t);
  if (!url) return;
  const env = { AWS_ACCESS_KEY_ID: keys.accessKeyId, AWS_SECRET_ACCESS_KEY: keys.secretAccessKey };

  await open(url, { env, check: false })
    .lock("a")
    .run(() => {});
  const wrong = open(url, { check: false, env: { ...env, AWS_SECRET_ACCESS_KEY: "wrong" } });
  await assert.rejects(wrong.lock("a").acquire(), withCode("PermissionDenied"));
});

test("stores with one function for credentials share its answer", async (t) => {
  const { url, keys } = minioWithoutKeys(t);
  if (!url) return;
  let calls = 0;
  const credentials = async () => {
    calls++;
    return { ...keys, expiration: new Date(Date.now() + 3_600_000), $source: {} };
  };
  const stores = [1, 2].map(() => open(url, { credentials, check: false }));

  for (const store of stores) await store.lock("a").run(() => {});

  assert.equal(calls, 1);
});

test("a function for credentials that goes wrong fails the call, and says why", async (t) => {
  const { url, keys } = minioWithoutKeys(t);
  if (!url) return;

  const failures = [
    [() => assert.fail("the vault is sealed"), /the vault is sealed/],
    [() => Promise.reject(), /`credentials` function failed/],
    [() => Promise.reject(new Proxy({}, { get: () => assert.fail() })), /`credentials` function failed/],
    [() => undefined, /accessKeyId/],
    [() => ({ ...keys, secretAccessKey: 12345678 }), /must be a string, not a number/],
    [() => ({ ...keys, expiration: "tomorrow" }), /a valid Date/],
  ].map(([credentials, message]) => assert.rejects(open(url, { credentials }).lock("a").tryAcquire(), message));

  await Promise.all(failures);
});

// Runs each competitor in turn, and prints the results and our targets. Usage: node compare.mjs FOLDER ROUNDS
//
// Expects run.sh to have started the servers, and to have put the bundled competitors and the certificates in FOLDER.
import { execFile } from "node:child_process";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { connect } from "node:net";
import { loadavg } from "node:os";
import { pipeline } from "node:stream";
import { createServer } from "node:tls";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";

const FURTHER_LOCKS = 200;
// A single cold start is noisier than the mean over many locks, so take more samples of it.
const STARTS_PER_ROUND = 5;
const NEIGHBOURS = 2_000;

const folder = process.argv[2];
const rounds = Number(process.argv[3]);

/** Puts a TLS relay in front of the server on `port`, since a real server would use TLS. Returns its address. */
async function behindTls(port) {
  const options = {
    key: readFileSync(`${folder}/server.key`),
    cert: readFileSync(`${folder}/server.pem`),
    noDelay: true,
  };
  const relay = createServer(options, (client) => {
    // Ignore errors, which are expected because competitors exit without closing their connections.
    pipeline(client, connect({ host: "127.0.0.1", port, noDelay: true }), client, () => {});
  });
  await once(relay.listen(0, "127.0.0.1").unref(), "listening");
  return `127.0.0.1:${relay.address().port}`;
}

/** Returns the environment variables that point a competitor at an emulator. */
async function variablesOf(storeUrl) {
  const options = new URL(storeUrl).searchParams;
  return {
    AWS_ENDPOINT_URL: `https://${await behindTls(new URL(options.get("aws_endpoint")).port)}`,
    AWS_REGION: options.get("aws_region"),
    AWS_ACCESS_KEY_ID: options.get("aws_access_key_id"),
    AWS_SECRET_ACCESS_KEY: options.get("aws_secret_access_key"),
  };
}

/** Creates the DynamoDB table for Powertools. The request is unsigned, because ministack doesn't check signatures. */
async function createTable(storeUrl) {
  const response = await fetch(new URL(storeUrl).searchParams.get("aws_endpoint"), {
    method: "POST",
    headers: { "Content-Type": "application/x-amz-json-1.0", "X-Amz-Target": "DynamoDB_20120810.CreateTable" },
    body: JSON.stringify({
      TableName: "payments",
      AttributeDefinitions: [{ AttributeName: "id", AttributeType: "S" }],
      KeySchema: [{ AttributeName: "id", KeyType: "HASH" }],
      BillingMode: "PAY_PER_REQUEST",
    }),
  });
  if (!response.ok) throw new Error(`ministack did not create the table: ${await response.text()}`);
}

function competitor(title, file, env) {
  return { title, file, env, runs: [] };
}

async function measure({ file, env }, locks) {
  const script = fileURLToPath(new URL("measure.cjs", import.meta.url));
  const options = { env: { HOME: folder, ...env }, timeout: 600_000 };
  const { stdout } = await promisify(execFile)(process.execPath, [script, `${folder}/${file}.js`, locks], options);
  return JSON.parse(stdout);
}

function median({ runs }, figure) {
  const sorted = runs.flatMap((run) => run[figure] ?? []).sort((a, b) => a - b);
  return sorted[Math.floor(sorted.length / 2)];
}

function printRow(...cells) {
  console.log(`| ${cells.join(" | ")} |`);
}

const ministack = await variablesOf(process.env.LEASELOCK_TEST_MINISTACK);
const minio = await variablesOf(process.env.LEASELOCK_TEST_MINIO);
const redis = { REDIS_URL: `rediss://${await behindTls(process.env.REDIS_PORT)}` };
await createTable(process.env.LEASELOCK_TEST_MINISTACK);

// Every competitor trusts our CA in addition to the default CAs, because loading those is part of a cold start.
const nodeTrust = { NODE_EXTRA_CA_CERTS: `${folder}/authority.pem` };
const systemTrust = { SSL_CERT_FILE: `${folder}/all-authorities.pem` };

const lock = competitor("leaselock, `lock`", "lock", { ...ministack, ...systemTrust });
const clientS3 = competitor("create/delete with client-s3", "client-s3", { ...ministack, ...nodeTrust });
const redlock = competitor("redlock with ioredis", "redlock", { ...redis, ...nodeTrust });
const runOnce = competitor("leaselock, `once`", "once", { ...ministack, ...systemTrust });
const bundledOnce = competitor("leaselock, `once`, bundled", "bundled/once", { ...ministack, ...systemTrust });
const powertools = competitor("Powertools' idempotency", "powertools", { ...ministack, ...nodeTrust });
const lockOnMinio = competitor("leaselock, `lock`, on MinIO", "lock", { ...minio, ...systemTrust });
const clientS3OnMinio = competitor("create/delete on MinIO", "client-s3", { ...minio, ...nodeTrust });
const competitors = [lock, clientS3, redlock, runOnce, bundledOnce, powertools, lockOnMinio, clientS3OnMinio];

const targets = [
  ["cold start of `lock` over client-s3's", "coldStart", lock, clientS3, 0.15],
  ["cold start of `once` over Powertools'", "coldStart", runOnce, powertools, 0.15],
  ["the same, bundled", "coldStart", bundledOnce, powertools, 0.15],
  ["cold start of `lock` over redlock's", "coldStart", lock, redlock, 0.25],
  ["memory of `lock` over client-s3's", "memory", lock, clientS3, 0.6],
  ["each further lock over client-s3's", "further", lock, clientS3, 0.75],
  ["the same on MinIO", "further", lockOnMinio, clientS3OnMinio, 0.75],
];

// Warm-up runs, which aren't recorded. They fill the page cache, and get leaselock's first-use store check out of the
// way.
for (const each of competitors) await measure(each, 1);
// Fill MinIO with records. Released locks keep theirs, and these must not make locking a new name slower.
await measure(lockOnMinio, NEIGHBOURS);

for (let round = 0; round < rounds; round++) {
  for (let start = 0; start < STARTS_PER_ROUND; start++) {
    for (const each of competitors) each.runs.push(await measure(each, start === 0 ? FURTHER_LOCKS : 0));
  }
}

console.log(`Node.js ${process.versions.node}, medians of ${rounds} rounds, load ${loadavg()[0].toFixed(1)}\n`);
printRow("lock", "cold start, ms", "memory, MB", "each further lock, ms");
printRow("---", "---:", "---:", "---:");
for (const each of competitors) {
  printRow(
    each.title,
    median(each, "coldStart").toFixed(0),
    median(each, "memory").toFixed(0),
    median(each, "further").toFixed(1),
  );
}

console.log();
printRow("ratio", "measured", "target");
printRow("---", "---:", "---:");
for (const [title, figure, ours, theirs, target] of targets) {
  const ratio = median(ours, figure) / median(theirs, figure);
  printRow(title, ratio.toFixed(3), ratio > target ? `${target}, **missed**` : target);
}

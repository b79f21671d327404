#!/usr/bin/env bash
# @aws-sdk/lib-storage 3.1193.0: an aborted upload is retried, even after it has rejected with AbortError.
#
# Expected: a request that is already in flight may still arrive, but no new request starts after the abort.
# Seen on 2026-12-30: `Upload` doesn't pass its abort signal to the client, so the client keeps retrying. A plain
# PutObjectCommand with `abortSignal` does stop.
#
# In this script, the first attempt gets a 503 after the abort, and the retry overwrites what the next lock holder has
# written in the meantime. Needs Node.js with npm.
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"
npm install --prefix . --no-audit --no-fund --no-update-notifier --loglevel=error \
  @aws-sdk/client-s3@3.1193.0 @aws-sdk/lib-storage@3.1193.0
cat >upload.mjs <<'JS'
import { once } from "node:events";
import { createServer } from "node:http";
import { text } from "node:stream/consumers";
import { PutObjectCommand, S3Client } from "@aws-sdk/client-s3";
import { Upload } from "@aws-sdk/lib-storage";

// A server with one object. It leaves the first request to the code below.
let object;
const server = createServer().listen(0, "127.0.0.1").unref();
await once(server, "listening");
const client = new S3Client({
  endpoint: `http://127.0.0.1:${server.address().port}`,
  region: "us-east-1",
  forcePathStyle: true,
  credentials: { accessKeyId: "finding", secretAccessKey: "finding" },
});
const params = { Bucket: "jobs", Key: "report", Body: "from the first holder" };
const abortController = new AbortController();
const upload =
  process.argv[2] === "Upload"
    ? new Upload({ client, params, abortController }).done()
    : client.send(new PutObjectCommand(params), { abortSignal: abortController.signal });

const [, firstResponse] = await once(server, "request");
server.on("request", async (request, response) => {
  object = await text(request);
  response.writeHead(200, { Connection: "close" }).end();
});
abortController.abort();
const outcome = await upload.catch((error) => error.name);
await client.send(new PutObjectCommand({ ...params, Body: "from the next holder" }));
firstResponse.writeHead(503, { Connection: "close" }).end("<Error><Code>SlowDown</Code></Error>");
process.on("exit", () => console.log(`${process.argv[2]}: ${outcome}, and in the end the object is ${object}`));
JS
for api in PutObjectCommand Upload; do timeout 120 node --no-warnings upload.mjs "$api"; done | tee seen
diff seen - <<'SEEN'
PutObjectCommand: AbortError, and in the end the object is from the next holder
Upload: AbortError, and in the end the object is from the first holder
SEEN

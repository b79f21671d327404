#!/usr/bin/env bash
# minio 8.0.7 for JavaScript: a large object inherits the metadata of another writer that died while uploading the same
# key.
#
# Expected: an object has the metadata that was passed along with its data.
# Seen on 2026-12-30: for objects larger than the part size (64 MiB by default), `putObject` looks for any incomplete
# upload of the key and resumes it. The new call's metadata is never sent. A fencing token stored in the metadata is
# therefore the former holder's, even though the lock was taken over correctly.
#
# Needs Node.js with npm.
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"
npm install --prefix . --no-audit --no-fund --no-update-notifier --loglevel=error minio@8.0.7
python3 -m venv "$folder/venv"
"$folder/venv/bin/pip" install -q --disable-pip-version-check py-rattler==0.28.0
"$folder/venv/bin/python" - "$folder" <<'PYTHON'
import asyncio
import sys

import rattler


async def install(folder):
    host = rattler.VirtualPackage.detect()
    gateway = rattler.Gateway(cache_dir=f"{folder}/cache")
    server = "minio-server==2025.01.20.14.49.07"
    records = await rattler.solve(["conda-forge"], [server], gateway, virtual_packages=host)
    await rattler.install(records, f"{folder}/conda", cache_dir=f"{folder}/cache", show_progress=False)


asyncio.run(install(sys.argv[1]))
PYTHON

port=$(python3 -c 'import socket; print(socket.create_server(("127.0.0.1", 0)).getsockname()[1])')
HOME=$folder MINIO_ROOT_USER=finding MINIO_ROOT_PASSWORD=finding-secret MINIO_BROWSER=off MINIO_UPDATE=off \
  conda/bin/minio server --address "127.0.0.1:$port" "$folder/drive" >log 2>&1 &
server=$!
trap 'kill "$server" || :; wait "$server" || :; rm -rf "$folder"' EXIT
curl -sf --retry 120 --retry-delay 1 --retry-connrefused "http://127.0.0.1:$port/minio/health/cluster"

cat >upload.mjs <<'JS'
import { PassThrough } from "node:stream";
import { buffer } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";
import { Client } from "minio";

const [port, role] = process.argv.slice(2);
const address = { endPoint: "127.0.0.1", port: Number(port), useSSL: false };
const client = new Client({ ...address, accessKey: "finding", secretKey: "finding-secret", partSize: 5 << 20 });
const size = 6 << 20;

if (role === "first") {
  await client.makeBucket("jobs");
  client.putObject("jobs", "report", new PassThrough(), size, { token: "1" });
  while (!(await client.findUploadId("jobs", "report"))) await sleep(100);
  console.log("the writer with token 1 dies");
  process.exit();
}
await client.putObject("jobs", "report", Buffer.alloc(size, "2"), size, { token: "2" });
const data = await buffer(await client.getObject("jobs", "report"));
const { metaData } = await client.statObject("jobs", "report");
console.log(`the object has the data of writer ${data.toString("utf8", 0, 1)}, and the token ${metaData.token}`);
JS
for role in first second; do timeout 120 node upload.mjs "$port" "$role"; done | tee seen
diff seen - <<'SEEN'
the writer with token 1 dies
the object has the data of writer 2, and the token 1
SEEN

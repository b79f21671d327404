#!/usr/bin/env bash
# @azure/storage-blob 12.32.0: `downloadToBuffer` returns a mix of two versions of a blob, without an error.
#
# Expected: blobs are replaced atomically, so a reader gets the old version, the new version or an error.
# Seen on 2026-12-30: the client downloads a blob in blocks (4 MiB by default), and doesn't pin them to one ETag. A lock
# between the writers doesn't help. The reader has to pass `conditions: { ifMatch }` itself.
#
# Needs Node.js with npm.
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"
npm install --prefix . --no-audit --no-fund --no-update-notifier --loglevel=error \
  @azure/storage-blob@12.32.0 azurite@3.37.0
port=$(python3 -c 'import socket; print(socket.create_server(("127.0.0.1", 0)).getsockname()[1])')
export KEY=ZmluZGluZw== ENDPOINT=http://127.0.0.1:$port/finding
AZURITE_ACCOUNTS=finding:$KEY node_modules/.bin/azurite-blob --blobHost 127.0.0.1 --blobPort "$port" \
  --inMemoryPersistence --silent --skipApiVersionCheck --disableTelemetry >log 2>&1 &
server=$!
trap 'kill "$server" || :; wait "$server" || :; rm -rf "$folder"' EXIT
curl -s -o /dev/null --retry 120 --retry-delay 1 --retry-connrefused "$ENDPOINT"

cat >download.mjs <<'JS'
import { execFileSync } from "node:child_process";
import { BlobServiceClient, StorageSharedKeyCredential } from "@azure/storage-blob";

const service = new BlobServiceClient(process.env.ENDPOINT, new StorageSharedKeyCredential("finding", process.env.KEY));
const container = service.getContainerClient("jobs");
const blob = container.getBlockBlobClient("report");
const write = (letter) => blob.uploadData(Buffer.alloc(8 << 20, letter));

if (process.argv[2] === "writer") {
  await write("b");
} else {
  await container.create();
  await write("a");
  // Another process replaces the blob after the first block. With one block at a time, that moment is certain.
  const onProgress = ({ loadedBytes }) => {
    if (loadedBytes === 4 << 20) execFileSync(process.execPath, [process.argv[1], "writer"]);
  };
  const data = String(await blob.downloadToBuffer(0, undefined, { concurrency: 1, onProgress }));
  for (const letter of "ab") console.log(`${letter}: ${(data.lastIndexOf(letter) - data.indexOf(letter) + 1) / 2 ** 20} MiB`);
}
JS
timeout 300 node download.mjs | tee seen
diff seen - <<'SEEN'
a: 4 MiB
b: 4 MiB
SEEN

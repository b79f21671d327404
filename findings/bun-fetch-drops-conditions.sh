#!/usr/bin/env bash
# Bun 1.5.0: `fetch` with an s3:// URL silently drops If-None-Match and If-Match, so every writer wins.
#
# Expected: either the header reaches the store, which rejects the write with 412, or Bun rejects the header.
# Seen on 2026-12-30, also on MinIO: the store receives an unconditional PUT, and `fetch` returns 200. The same call
# with a presigned URL keeps the condition.
#
# Needs Node.js with npm.
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"
npm install --prefix . --no-audit --no-fund --no-update-notifier --loglevel=error bun@1.5.0
cat >write.mjs <<'JS'
// A server whose one object exists, and has an ETag that no writer knows. So it refuses every conditional write.
const server = Bun.serve({
  hostname: "127.0.0.1",
  port: 0,
  fetch: ({ headers }) => new Response(null, { status: headers.has("If-None-Match") || headers.has("If-Match") ? 412 : 200 }),
});
const s3 = { endpoint: server.url.origin, accessKeyId: "finding", secretAccessKey: "finding" };
const urls = { presigned: Bun.s3.presign("jobs/lock", { ...s3, method: "PUT" }), "s3://": "s3://jobs/lock" };

for (const [kind, url] of Object.entries(urls)) {
  for (const headers of [{ "If-None-Match": "*" }, { "If-Match": '"stale"' }]) {
    const { status } = await fetch(url, { method: "PUT", s3, headers, body: "mine" });
    console.log(`${kind} with ${Object.keys(headers)}: ${status}`);
  }
}
await server.stop(true);
JS
DO_NOT_TRACK=1 timeout 120 node_modules/.bin/bun write.mjs | tee seen
diff seen - <<'SEEN'
presigned with If-None-Match: 412
presigned with If-Match: 412
s3:// with If-None-Match: 200
s3:// with If-Match: 200
SEEN

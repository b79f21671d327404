#!/usr/bin/env bash
# Bun 1.5.0: an S3 upload that is cancelled halfway still replaces the object, and reports success.
#
# Expected: the old object is kept, as it is when the stream being uploaded fails.
# Seen on 2026-12-30, also on MinIO: `writer.end(error)` publishes the half that was already written. `fetch` with an
# s3:// URL checks its abort signal only at the start. After an abort, it reads the rest of the body, sends it and
# returns 200. A signal that fires when a lock is lost therefore doesn't stop the write.
#
# Needs Node.js with npm.
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"
npm install --prefix . --no-audit --no-fund --no-update-notifier --loglevel=error bun@1.5.0
cat >upload.mjs <<'JS'
// A server with one object.
let object;
const server = Bun.serve({
  hostname: "127.0.0.1",
  port: 0,
  async fetch(request) {
    object = await request.text();
    return new Response(null, { headers: { ETag: '"1"' } });
  },
});
const s3 = { endpoint: server.url.origin, accessKeyId: "finding", secretAccessKey: "finding" };
const file = Bun.s3.file("jobs/report", s3);

/** Calls `interrupt` between the two halves of a body. */
async function* halves(interrupt) {
  yield "first half";
  await Bun.sleep(100);
  interrupt();
  await Bun.sleep(100);
  yield ", second half";
}

function fail() {
  throw new Error("lost");
}

const uploads = {
  "a failing stream": () => file.write(new Response(halves(fail))),
  async "writer.end(error)"() {
    const writer = file.writer();
    writer.write("first half");
    await writer.end(new Error("lost"));
  },
  async "an aborted fetch"() {
    const lease = new AbortController();
    const { body } = new Response(halves(() => lease.abort()));
    await fetch("s3://jobs/report", { method: "PUT", s3, signal: lease.signal, body });
  },
};
for (const [title, upload] of Object.entries(uploads)) {
  object = "old";
  const outcome = await upload().then(() => "succeeds", () => "rejects");
  console.log(`${title} ${outcome}, and the object is: ${object}`);
}
await server.stop(true);
JS
DO_NOT_TRACK=1 timeout 120 node_modules/.bin/bun upload.mjs | tee seen
diff seen - <<'SEEN'
a failing stream rejects, and the object is: old
writer.end(error) succeeds, and the object is: first half
an aborted fetch succeeds, and the object is: first half, second half
SEEN

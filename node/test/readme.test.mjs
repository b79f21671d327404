// Tests the README.md examples that need a server.
import assert from "node:assert/strict";
import { once as event } from "node:events";
import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { test } from "node:test";
import { fileURLToPath } from "node:url";
import { open } from "leaselock";

const PACKAGE = fileURLToPath(new URL("..", import.meta.url));
const README = readFileSync(join(PACKAGE, "README.md"), "utf8");

/** Returns the README code block that starts with a comment naming `file`. */
function example(file) {
  const start = README.indexOf(`// ${file}\n`);
  assert.notEqual(start, -1);
  return README.slice(start, README.indexOf("```", start));
}

/** Runs the `publish` example against a server that responds with `statuses`. Returns the outcome and the uploads. */
async function publishWith(t, statuses) {
  const uploads = [];
  const server = createServer(async (request, response) => {
    if (request.method === "PUT") uploads.push(await text(request));
    response.writeHead(statuses[request.method], { Connection: "close" }).end("the body");
  });
  t.after(() => server.close());
  await event(server.listen(0, "127.0.0.1"), "listening");

  const { publish } = await import(`data:text/javascript,${encodeURIComponent(example("publish.mjs"))}`);
  const [{ status }] = await Promise.allSettled([
    publish(open("memory:///"), `http://127.0.0.1:${server.address().port}`),
  ]);
  return { status, uploads };
}

test("prices count as published only if the server has given and taken them", async (t) => {
  assert.deepEqual(await publishWith(t, { GET: 200, PUT: 200 }), { status: "fulfilled", uploads: ["the body"] });
  assert.deepEqual(await publishWith(t, { GET: 500, PUT: 200 }), { status: "rejected", uploads: [] });
  assert.deepEqual(await publishWith(t, { GET: 200, PUT: 500 }), { status: "rejected", uploads: ["the body"] });
});

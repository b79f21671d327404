// Tests the Node.js pattern in docs/concepts/work.md, along with controls that omit its precautions.
import assert from "node:assert/strict";
import { once as event } from "node:events";
import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import { text } from "node:stream/consumers";
import { test } from "node:test";
import { gate, twoProcesses, withCode } from "./support.mjs";

const PAGE = readFileSync(new URL("../../docs/concepts/work.md", import.meta.url), "utf8");
const [, PATTERN] = PAGE.match(/```js\n(.*?)```/s);
const AsyncFunction = (async () => {}).constructor;

/** Starts `code` with a timeout that the test triggers through `timeLimit`. `ending` resolves to the error, if any. */
function call(code, store, download, upload, tables = ["slow", "other"]) {
  const timeLimit = new AbortController();
  const run = new AsyncFunction("store", "tables", "download", "upload", "AbortSignal", code);
  const ending = run(store, tables, download, upload, { timeout: () => timeLimit.signal }).catch((error) => error);
  return { timeLimit, ending };
}

/** Runs `code` until its slow part has started. That part keeps running until `mayEnd` opens, even after an abort. */
async function start(t, code, otherPart) {
  const [store, other] = twoProcesses(t);
  const [hasBegun, mayEnd] = [gate(), gate()];
  const download = (table, signal) => {
    if (table === "other") return otherPart(signal);
    hasBegun.open();
    return mayEnd;
  };

  const { timeLimit, ending } = call(code, store, download, () => {});
  await hasBegun;
  return { rival: other.lock("orders"), mayEnd, timeLimit, ending };
}

const error = new RangeError();

/** The ways in which the other part can end early: by failing, or because the caller gives up. */
const otherParts = {
  "a part fails": () => Promise.reject(error),
  "a part throws before it has a promise": () => {
    throw error;
  },
  "the caller gives up": async (signal) => {
    await event(signal, "abort");
    signal.throwIfAborted();
  },
};

for (const [cause, otherPart] of Object.entries(otherParts)) {
  const givesUp = cause === "the caller gives up";

  test(`all parts end under the lock if ${cause}`, async (t) => {
    const { rival, mayEnd, timeLimit, ending } = await start(t, PATTERN, otherPart);
    if (givesUp) timeLimit.abort(error);

    await assert.rejects(rival.acquire({ timeoutMs: 500 }), withCode("Busy"));
    mayEnd.open();

    assert.equal(await ending, error);
    await rival.run(() => {});
  });

  test(`without allSettled, a rival gets in if ${cause}`, async (t) => {
    const code = PATTERN.replace("await Promise.allSettled(parts);", "");
    const { rival, mayEnd, timeLimit, ending } = await start(t, code, otherPart);
    if (givesUp) timeLimit.abort(error);

    await rival.run(mayEnd.open, { timeoutMs: 60_000 });

    assert.equal(await ending, error);
  });
}

test("without the last Promise.all, a failure counts as a success", async (t) => {
  const code = PATTERN.replace("return Promise.all(parts);", "");
  const { mayEnd, ending } = await start(t, code, otherParts["a part fails"]);

  mayEnd.open();

  assert.equal(await ending, undefined);
});

/** Starts a server that receives the first holder's entire upload, but doesn't apply it until `mayArrive` opens. */
async function slowStorage(t) {
  const [isSent, mayArrive, hasArrived] = [gate(), gate(), gate()];
  const writes = [];
  const server = createServer(async (request, response) => {
    const body = await text(request);
    if (body === "first") {
      isSent.open();
      await mayArrive;
      hasArrived.open();
    }
    writes.push(body);
    response.end();
  });
  await event(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => server.close().closeAllConnections());

  const url = `http://127.0.0.1:${server.address().port}`;
  const upload = (table, body, signal) => fetch(`${url}/${table}`, { method: "PUT", body, signal });
  return { isSent, mayArrive, hasArrived, writes, upload };
}

/**
 * Triggers the timeout while an upload is in flight. Returns the two holders' uploads in the order they were applied.
 */
async function writesAfterLateUpload(t, code, rivalTimeoutMs) {
  const [store, other] = twoProcesses(t);
  const { isSent, mayArrive, hasArrived, writes, upload } = await slowStorage(t);
  const rival = (timeoutMs) => other.lock("orders").run(() => upload("slow", "second"), { timeoutMs });
  const { timeLimit, ending } = call(code, store, () => "first", upload, ["slow"]);
  await isSent;

  timeLimit.abort(error);
  const early = await rival(rivalTimeoutMs).catch((refusal) => refusal);
  mayArrive.open();
  await Promise.all([hasArrived, ending]);
  if (early.code === "Busy") await rival(60_000);
  return writes;
}

test("a late upload arrives before that of the next holder", async (t) => {
  assert.deepEqual(await writesAfterLateUpload(t, PATTERN, 500), ["first", "second"]);
});

test("with the signal, a late upload overwrites that of the next holder", async (t) => {
  const code = PATTERN.replace("upload(table, rows)", "upload(table, rows, signal)");

  assert.deepEqual(await writesAfterLateUpload(t, code, 60_000), ["second", "first"]);
});

test("no upload begins after the time limit", async (t) => {
  const [store] = twoProcesses(t);
  const upload = t.mock.fn();

  const { timeLimit, ending } = call(PATTERN, store, () => timeLimit.abort(error), upload);

  assert.equal(await ending, error);
  assert.equal(upload.mock.callCount(), 0);
});

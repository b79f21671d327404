// Tests which aborted work is recorded when it uses real HTTP clients, wherever its code is installed.

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { mkdirSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import { join } from "node:path";
import { test } from "node:test";
import { build } from "esbuild";

import { listen, newFolder, Program, RUNTIMES, rival, url } from "./harness.mjs";

/** Runs each kind of work under its own key, and aborts it during a request. This function's source is the program. */
async function runJobs(store, axios, { NAME, SERVER }) {
  const clients = {
    fetch: (path, signal) => fetch(SERVER + path, { signal }).then((response) => response.text()),
    axios: (path, signal) => axios.get(SERVER + path, { signal, proxy: false }),
  };
  const jobs = {
    async "signal-loop"(send, signal, abort) {
      for (let page = 1; page <= 5 && !signal.aborted; page++) await Promise.all([send(page), page === 2 && abort()]);
    },
    async "catching-loop"(send, signal, abort) {
      for (let page = 1; page <= 5; page++) {
        await send(page, signal).catch(() => {});
        if (page === 2) abort();
      }
    },
    async "optional-step"(send, signal, abort) {
      await Promise.all([send("pay"), abort()]);
      await send("mail", signal).catch(() => {});
    },
    async "final-write"(send, signal, abort) {
      await send("read", signal);
      await Promise.all([send("write"), abort()]);
      console.log(signal);
    },
  };

  for (const [client, request] of Object.entries(clients)) {
    for (const [job, work] of Object.entries(jobs)) {
      const stop = new AbortController();
      const send = (step, signal) => request(`/${client}/${job}/${step}`, signal);
      const run = ({ signal }) => work(send, signal, () => stop.abort()).then(() => "returned");
      const once = store.once(`${NAME}/${client}/${job}`);
      const outcome = await once.run(run, { signal: stop.signal }).catch(({ name, result }) => `${name} ${result}`);
      console.log(`${client}/${job}: ${outcome}`);
    }
  }
}

const EXPECTED = {
  "signal-loop": { steps: ["1", "2"], isDone: false },
  "catching-loop": { steps: ["1", "2"], isDone: false },
  "optional-step": { steps: ["pay"], isDone: false },
  "final-write": { steps: ["read", "write"], isDone: true },
};

const SOURCE = `(${runJobs})(require("leaselock").open(process.env.STORE), require("axios"), process.env);`;

/** Each writes `program.cjs` into a folder. */
const LAYOUTS = {
  "in the program": (folder) => writeFileSync(join(folder, "program.cjs"), SOURCE),
  "in node_modules": (folder) => {
    mkdirSync(join(folder, "node_modules/jobs"), { recursive: true });
    writeFileSync(join(folder, "node_modules/jobs/index.js"), SOURCE);
    writeFileSync(join(folder, "program.cjs"), 'require("jobs");');
  },
  "in one minified bundle with axios and leaselock": (folder) =>
    build({
      stdin: { contents: SOURCE, resolveDir: folder },
      outfile: join(folder, "program.cjs"),
      bundle: true,
      minify: true,
      platform: "node",
      loader: { ".node": "copy" },
    }),
};

for (const [layout, write] of Object.entries(LAYOUTS)) {
  test(`only the work that didn't ask is recorded, ${layout}`, async (t) => {
    const requests = [];
    const server = createServer((request, response) => {
      requests.push(request.url);
      response.end();
    });
    const folder = newFolder();
    await write(folder);
    const env = { STORE: url, NAME: randomUUID(), SERVER: `http://${await listen(t, server)}` };

    const program = new Program(t, [...RUNTIMES.node, "program.cjs"], { cwd: folder, env });
    await program.ends();

    for (const client of ["fetch", "axios"]) {
      for (const [job, { steps, isDone }] of Object.entries(EXPECTED)) {
        const path = `${client}/${job}`;
        const sent = requests.filter((request) => request.startsWith(`/${path}/`));
        assert.deepEqual(
          sent.map((request) => request.split("/").at(-1)),
          steps,
          path,
        );
        assert.ok(program.output.includes(`${path}: ${isDone ? "" : "AbortError "}returned\n`), program.output);
        assert.equal((await rival.once(`${env.NAME}/${path}`).inspect()).state === "done", isDone, path);
      }
    }
  });
}

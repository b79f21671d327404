// Tests the bundler recipes, and the errors that users get without them.
//
// Each bundle runs outside the project that built it, as it would after deployment, so it can't fall back on that
// project's packages.

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { cpSync, mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { createRequire } from "node:module";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { dirname, join, relative } from "node:path";
import { describe, test } from "node:test";
import { promisify } from "node:util";
import { build } from "esbuild";

import { listen, newFolder, Program, project, RUNTIMES, rival, url } from "./harness.mjs";

const node = RUNTIMES.node;

function newDeployment(t) {
  const folder = mkdtempSync(join(tmpdir(), "leaselock-bundle-"));
  t.after(() => rmSync(folder, { recursive: true }));
  return folder;
}

function writeFiles(folder, files) {
  for (const [path, text] of Object.entries(files)) {
    mkdirSync(dirname(join(folder, path)), { recursive: true });
    writeFileSync(join(folder, path), text);
  }
}

const PROGRAM = `
  import { open } from "leaselock";
  const lock = open(process.env.STORE).lock(process.env.NAME);
  lock.run(() => lock.acquire({ timeoutMs: 0 }).catch((error) => console.log(error.name)));`;

const start = (t, file) => new Program(t, [...node, file], { env: { STORE: url, NAME: randomUUID() } });

async function assertWorks(t, file) {
  const program = start(t, file);
  await program.ends();
  assert.match(program.output, /^BusyError$/m);
}

describe("esbuild", () => {
  /** Bundles the program with esbuild, and returns the bundle's path. */
  async function bundle(t, options) {
    const outfile = join(newDeployment(t), options.format === "esm" ? "program.mjs" : "program.cjs");
    const stdin = { contents: PROGRAM, resolveDir: project };
    const common = { stdin, outfile, bundle: true, minify: true, platform: "node", logLevel: "silent" };
    assert.deepEqual((await build({ ...common, ...options })).warnings, []);
    return outfile;
  }

  const copy = { loader: { ".node": "copy" } };
  const banner = { js: 'import { createRequire } from "node:module"; const require = createRequire(import.meta.url);' };

  test("--loader:.node=copy", async (t) => {
    await assertWorks(t, await bundle(t, copy));
  });

  test("--loader:.node=copy with ESM output and a banner", async (t) => {
    await assertWorks(t, await bundle(t, { ...copy, format: "esm", banner }));
  });

  for (const format of ["cjs", "esm"]) {
    test(`--external:leaselock with the output format ${format}`, async (t) => {
      const file = await bundle(t, { format, external: ["leaselock"] });
      cpSync(join(project, "node_modules"), join(dirname(file), "node_modules"), { recursive: true });
      await assertWorks(t, file);
    });
  }

  test("without a recipe, the build fails", async (t) => {
    await assert.rejects(bundle(t, {}), /No loader is configured for ".node" files/);
  });

  async function assertFails(t, file, message) {
    const program = start(t, file);
    await program.ends(1);
    // Match only the error line. Node.js also prints the failing source line, which in a minified bundle contains every
    // message.
    assert.match(program.output.match(/^Error: .*/m)[0], message);
  }

  test("with --loader:.node=file, the error says what to use instead", async (t) => {
    await assertFails(t, await bundle(t, { loader: { ".node": "file" } }), /--loader:\.node=copy/);
  });

  test("ESM output without the banner fails as for any package in CommonJS", async (t) => {
    await assertFails(t, await bundle(t, { ...copy, format: "esm" }), /Dynamic require of/);
  });
});

describe("webpack", () => {
  const webpack = promisify(createRequire(join(project, "package.json"))("webpack"));

  /** Bundles the program with webpack, and returns the bundle's path. */
  async function bundle(t, { isModule = false, externals }) {
    const context = newFolder();
    writeFiles(context, { "program.mjs": PROGRAM });
    const output = { path: newDeployment(t), filename: isModule ? "program.mjs" : "program.cjs", module: isModule };
    const common = { mode: "production", target: "node", context, entry: "./program.mjs" };
    const stats = await webpack({ ...common, output, externals, experiments: { outputModule: isModule } });
    if (stats.hasErrors() || stats.hasWarnings()) throw new Error(stats.toString("errors-warnings"));
    return join(output.path, output.filename);
  }

  for (const isModule of [false, true]) {
    test(`externals with ${isModule ? "ESM" : "CommonJS"} output`, async (t) => {
      const file = await bundle(t, { isModule, externals: { leaselock: "node-commonjs leaselock" } });
      cpSync(join(project, "node_modules"), join(dirname(file), "node_modules"), { recursive: true });
      await assertWorks(t, file);
    });
  }

  test("without a recipe, the build fails", async (t) => {
    await assert.rejects(bundle(t, {}), /leaselock\.node.*\nModule parse failed/);
  });
});

describe("Next.js", () => {
  const ROUTE = `
    import { open } from "leaselock";

    export async function POST(request) {
      const { key, amount } = await request.json();
      return Response.json(await open(process.env.STORE).once(key).run(() => ({ amount })));
    }`;

  /** Returns a port that was free a moment ago. We can't just pass port 0, because Next.js treats it as 3000. */
  async function freePort(t) {
    const server = createServer();
    const [, port] = (await listen(t, server)).split(":");
    await new Promise((closed) => server.close(closed));
    return port;
  }

  test("serverExternalPackages, in a standalone server", async (t) => {
    const folder = newFolder();
    // Next.js is installed in the project's parent directory.
    const root = dirname(project);
    const config = { serverExternalPackages: ["leaselock"], output: "standalone", outputFileTracingRoot: root };
    writeFiles(folder, {
      "package.json": "{}",
      "next.config.mjs": `export default ${JSON.stringify(config)};`,
      "app/pay/route.js": ROUTE,
    });
    await new Program(t, [...node, join(root, "node_modules/next/dist/bin/next"), "build"], { cwd: folder }).ends();

    const deployment = newDeployment(t);
    cpSync(join(folder, ".next/standalone"), deployment, { recursive: true, verbatimSymlinks: true });
    const env = { STORE: url, HOSTNAME: "127.0.0.1", PORT: await freePort(t) };
    const server = new Program(t, [...node, join(deployment, relative(root, folder), "server.js")], { env });
    await server.runsUntil("it was ready", () => server.output.includes("Ready"));

    const key = randomUUID();
    for (const amount of [100, 200]) {
      const body = JSON.stringify({ key, amount });
      const response = await fetch(`http://127.0.0.1:${env.PORT}/pay`, { method: "POST", body });
      assert.equal(await response.text(), '{"amount":100}', server.output);
    }
    assert.equal((await rival.once(key).inspect()).state, "done");
  });
});

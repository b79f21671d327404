import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { cpSync, mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { createRequire } from "node:module";
import { join } from "node:path";
import { test } from "node:test";
import { fileURLToPath } from "node:url";
import * as leaselock from "leaselock";
import { directory } from "./support.mjs";

const { BusyError, LeaselockError, LostError, open } = leaselock;
const require = createRequire(import.meta.url);
const read = (path) => readFileSync(new URL(path, import.meta.url), "utf8");

/** Loads a copy of the package without its addon. If given, `platformPackage` is the source of a stub addon. */
function loadCopy(t, platformPackage) {
  const folder = fileURLToPath(directory(t));
  cpSync(new URL("../dist", import.meta.url), join(folder, "leaselock/dist"), { recursive: true });
  if (platformPackage) {
    const name = `leaselock-${process.platform}-${process.arch}${process.platform === "linux" ? "-gnu" : ""}`;
    mkdirSync(join(folder, "node_modules"));
    writeFileSync(join(folder, "node_modules", `${name}.js`), platformPackage);
  }
  return require(join(folder, "leaselock/dist/index.js"));
}

test("import and require give the same classes", () => {
  assert.partialDeepStrictEqual({ ...leaselock }, require("leaselock"));
  assert.equal(leaselock.version, require("leaselock/package.json").version);
});

test("each kind of error of the library has a code", () => {
  const source = read("../../crates/proto/src/types/error.rs");
  const kinds = [...source.matchAll(/Self::(\w+).* => "/g)].map((match) => match[1]);

  assert.ok(kinds.length > 20);
  assert.deepEqual(
    kinds.filter((kind) => !read("../ts/errors.ts").includes(`| "${kind}"`)),
    [],
  );
});

test("an error has its class, its code and the caller's stack", async () => {
  const lock = open("memory:///").lock("a");
  async function payOrder() {
    await lock.run(assert.fail, { timeoutMs: 20 });
  }

  const error = await lock.run(() => payOrder().catch((error) => error));

  assert.ok(error instanceof BusyError && error instanceof LeaselockError && error instanceof Error);
  assert.equal(error.code, "Busy");
  assert.match(error.stack, /^BusyError: .*payOrder/s);
});

test("instanceof recognises the errors of another copy, and nothing else", (t) => {
  const copy = loadCopy(t, `module.exports = require(${JSON.stringify(require.resolve("../leaselock.node"))})`);
  class Own extends LostError {}
  const error = new copy.LostError("lost");

  assert.notEqual(copy.LostError, LostError);
  assert.ok(error instanceof LostError && error instanceof LeaselockError && new Own("") instanceof Own);
  assert.ok(!(error instanceof BusyError) && !(error instanceof Own));
  for (const other of [undefined, null, "Lost", { code: "Lost" }, new Error()])
    assert.ok(!(other instanceof LostError));
});

test("the loader gives no advice on bundlers if Node.js forbids addons", () => {
  const program = `require(${JSON.stringify(require.resolve("leaselock"))})`;

  for (const options of [["--no-addons"], ["--permission", "--allow-fs-read=*"]]) {
    const { stderr } = spawnSync(process.execPath, [...options, "-e", program], { encoding: "utf8" });
    const [message] = stderr.match(/^Error: .*/m);
    assert.match(message, /Pass --allow-addons/);
    assert.doesNotMatch(message, /bundle/);
  }
});

test("the loader says why it has no addon", (t) => {
  const oldGlibc = "/lib64/libc.so.6: version `GLIBC_2.17' not found (required by leaselock.node)";

  assert.throws(() => loadCopy(t), /the package leaselock-\S+ is not installed.*--omit=optional.*--external/);
  assert.throws(() => loadCopy(t, `throw new Error(${JSON.stringify(oldGlibc)})`), /needs glibc 2\.17 or later/);
  assert.throws(() => loadCopy(t, 'throw new Error("invalid ELF header")'), /invalid ELF header/);
  assert.throws(() => loadCopy(t, 'module.exports = "./leaselock-1.node"'), /a bundler has replaced/);
  assert.throws(() => loadCopy(t, 'exports.version = () => "0.0.1"'), /version 0\.0\.1 of its .*\. Install leaselock-/);
  const inSingleExecutable = 'throw Object.assign(new Error(), { code: "ERR_UNKNOWN_BUILTIN_MODULE" })';
  assert.throws(() => loadCopy(t, inSingleExecutable), /single executable/);

  t.mock.method(process.report, "getReport", () => ({ header: {}, sharedObjects: ["/lib/ld-musl-x86_64.so.1"] }));
  assert.throws(() => loadCopy(t), process.platform === "linux" ? /-musl is not installed/ : /not installed/);
});

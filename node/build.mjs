// Writes the JavaScript of the package into dist/. `tsc` adds the types.
//
// All code is in one file, because each further one costs a cold start about half a millisecond. The entry points for
// `import` and `require` only pass its exports on, so a program that uses both has one copy of each class.
import { readFileSync, rmSync, writeFileSync } from "node:fs";
import { fileURLToPath } from "node:url";
import { buildSync } from "esbuild";

/** The files of ts/ that package.json exports. */
const entries = ["index", "testing"];

process.chdir(fileURLToPath(new URL(".", import.meta.url)));
const { version } = JSON.parse(readFileSync("package.json", "utf8"));
const common = {
  bundle: true,
  platform: "node",
  target: "node20",
  external: ["leaselock-*", "*.node"],
  define: { PACKAGE_VERSION: JSON.stringify(version) },
};

rmSync("dist", { recursive: true, force: true });
const contents = entries.map((entry) => `export * as ${entry} from "./ts/${entry}.ts";`).join("\n");
buildSync({ ...common, stdin: { contents, resolveDir: "." }, format: "cjs", outfile: "dist/bundle.js" });

for (const entry of entries) {
  const { metafile } = buildSync({
    ...common,
    entryPoints: [`ts/${entry}.ts`],
    format: "esm",
    metafile: true,
    write: false,
  });
  const names = Object.values(metafile.outputs)[0].exports.join(", ");

  writeFileSync(
    `dist/${entry}.js`,
    `"use strict";\nconst { ${names} } = require("./bundle.js").${entry};\nmodule.exports = { ${names} };\n`,
  );
  // Node.js scans each CommonJS file that is imported for its exports. For the bundle, that would take 15 ms.
  writeFileSync(`dist/${entry}.mjs`, `export { ${names} } from "./${entry}.js";\n`);
  writeFileSync(`dist/${entry}.d.mts`, `export * from "./${entry}.js";\n`);
}

// Builds the package's JavaScript into dist/. `tsc` adds the type declarations.
//
// All the code goes in one bundle, because each extra file adds about half a millisecond to a cold start. Each entry
// point is a small wrapper around that bundle, so they share one copy of each class. The wrappers also save 15 ms for
// `import`, because Node.js scans an imported CommonJS file to find its exports.
//
// The package is CommonJS, because Jest can't `require` an ES module without --experimental-vm-modules.
import { readFileSync, rmSync, writeFileSync } from "node:fs";
import { fileURLToPath } from "node:url";
import { buildSync } from "esbuild";

/** The files in ts/ that package.json exports. */
const entries = ["index", "testing"];

process.chdir(fileURLToPath(new URL(".", import.meta.url)));
const { version } = JSON.parse(readFileSync("package.json", "utf8"));
const common = {
  bundle: true,
  platform: "node",
  target: "node26",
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
}

// Builds the package's JavaScript into dist/. `tsc` adds the type declarations.
//
// All the code goes in one bundle, because each extra file adds about half a millisecond to a cold start. The `import`
// and `require` entry points just re-export from that bundle, so a program that uses both still gets one copy of each
// class.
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
  // Re-export from the small wrapper: Node.js scans every imported CommonJS file to find its exports, which would take
  // 15 ms for the bundle.
  writeFileSync(`dist/${entry}.mjs`, `export { ${names} } from "./${entry}.js";\n`);
  writeFileSync(`dist/${entry}.d.mts`, `export * from "./${entry}.js";\n`);
}

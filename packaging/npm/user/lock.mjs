import assert from "node:assert/strict";
import { createRequire } from "node:module";
import * as leaselock from "leaselock";
import * as testing from "leaselock/testing";

// A program that mixes ESM and CommonJS must see every export through both, and only one copy of each class.
const require = createRequire(import.meta.url);
for (const [path, imported] of Object.entries({ leaselock, "leaselock/testing": testing })) {
  for (const [name, required] of Object.entries(require(path))) assert.equal(imported[name], required, name);
}

await leaselock
  .open(process.argv[2])
  .lock("demo")
  .run((guard) => {
    guard.check();
    console.log(`holds ${guard.name}`);
  });

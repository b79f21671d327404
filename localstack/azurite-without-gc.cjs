// Turns off the garbage collection of Azurite. `up.sh` loads this file before Azurite's own code.
//
// Every ten minutes Azurite removes content that no blob uses, and answers no request meanwhile. Every
// overwritten record leaves such content: after 12,000 writes the pause takes minutes (README.md). Test runs
// are short enough to keep it in memory. Azurite has no option for this.
"use strict";

const fs = require("node:fs");
const { createRequire } = require("node:module");

const azurite = createRequire(fs.realpathSync(process.argv[1]));
const constants = azurite("./utils/constants");
if (!("DEFAULT_GC_INTERVAL_MS" in constants)) {
  throw new Error("this version of Azurite has no constant DEFAULT_GC_INTERVAL_MS");
}
const LONGEST_TIMER_MS = 2 ** 31 - 1;
constants.DEFAULT_GC_INTERVAL_MS = LONGEST_TIMER_MS;

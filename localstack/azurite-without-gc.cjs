// Disables Azurite's garbage collection, since Azurite has no option for that. `up.sh` loads this file before Azurite's
// own code.
//
// Every ten minutes, Azurite stops serving requests while it removes content that no blob refers to. Every overwritten
// record leaves such garbage, so after 12,000 writes the pause lasts minutes (see README.md). Test runs are short
// enough that the garbage fits in memory.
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

// Disables Azurite's garbage collection, since Azurite has no option for that. `up.sh` loads this file before Azurite's
// own code.
//
// Every ten minutes, Azurite stops serving requests while it removes content that no blob refers to. Every overwritten
// record leaves such garbage, so the pause can last for minutes, which is long enough for leases to expire. Test runs
// are short enough that the garbage fits in memory.
//
// If you start Azurite without this file, restart it before each test run that takes more than ten minutes.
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

// Measures one competitor in a process of its own, and prints the figures as JSON: node measure.cjs FILE LOCKS
//
// FILE exports `cycle(name)`, which acquires and releases a lock. We call it once, and then LOCKS more times, always
// with a new name. This script imports as little as it can, because a competitor would get such a module for free.
const { readFileSync } = require("node:fs");

// This includes all threads, and so those of an addon.
function processorMs() {
  const { user, system } = process.cpuUsage();
  return (user + system) / 1000;
}

// `process.resourceUsage().maxRSS` would begin with the memory of the parent.
function peakMb() {
  return readFileSync("/proc/self/status", "utf8").match(/VmHWM:\s+(\d+) kB/)[1] / 1024;
}

function newName() {
  return Math.random().toString(36).slice(2);
}

async function main(file, locks) {
  const startMb = peakMb();
  const start = processorMs();
  const { cycle } = require(file);
  await cycle(newName());
  const first = processorMs();
  const memory = peakMb() - startMb;

  for (let done = 0; done < locks; done++) await cycle(newName());
  const further = locks > 0 ? (processorMs() - first) / locks : null;

  // The connection to Redis would keep the process alive.
  process.stdout.write(JSON.stringify({ coldStart: first - start, memory, further }), () => process.exit());
}

main(process.argv[2], Number(process.argv[3]));

// Measures one competitor in its own process, and prints the results as JSON. Usage: node measure.cjs FILE LOCKS
//
// FILE must export `cycle(name)`, which acquires and releases a lock. We call it once for the cold start, and then
// LOCKS more times, with a new name each time. Keep this script's imports to a minimum: a competitor gets any module
// that we've already loaded for free.
const { readFileSync } = require("node:fs");

// Returns the CPU time of all threads, including those of native addons.
function processorMs() {
  const { user, system } = process.cpuUsage();
  return (user + system) / 1000;
}

// Don't use `process.resourceUsage().maxRSS`, which starts out at the parent process's memory usage.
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

  // Exit explicitly, because the Redis connection would keep the process alive.
  process.stdout.write(JSON.stringify({ coldStart: first - start, memory, further }), () => process.exit());
}

main(process.argv[2], Number(process.argv[3]));

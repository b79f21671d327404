// Keeps the process from reporting success if it exits in the middle of run-once work.
//
// That happens if the program calls `process.exit(0)` before the success is recorded, or if the work awaits something
// that can never happen. With exit code 0, a job would run again on every host and no one would notice.

import { writeSync } from "node:fs";

/** Descriptions of the unfinished work, oldest first. Two calls may have the same description. */
const unfinished = new Set<{ subject: string }>();

/** Runs `work`. If the process exits with 0 in the meantime, it exits with 1 instead, and names `subject`. */
export async function failIfExitDuring<T>(subject: string, work: () => Promise<T>): Promise<T> {
  const entry = { subject };
  // Listen only while there is work, for the same reason as in unreleased.ts.
  if (unfinished.size === 0) process.on("exit", onExit);
  unfinished.add(entry);
  try {
    return await work();
  } finally {
    unfinished.delete(entry);
    if (unfinished.size === 0) process.off("exit", onExit);
  }
}

function onExit(code: number): void {
  // An earlier listener may have changed the code. Unix keeps only its low byte.
  if (Number(process.exitCode ?? code) % 256 !== 0) return;
  process.exitCode = 1;

  const [first] = unfinished;
  const hint = "let the work return or throw, and await run() before you call process.exit()";
  try {
    // Asynchronous output would be lost.
    writeSync(2, `leaselock: the process exited before ${first?.subject} was complete (hint: ${hint})\n`);
  } catch {
    // Standard error is closed. Throwing would skip the other listeners.
  }
}

// Works under a lock: node hold.mjs LOCK SECONDS
import { spawn } from "node:child_process";
import { once } from "node:events";
import { createInterface } from "node:readline";
import { setTimeout } from "node:timers/promises";

// Runs `work` under the lock. The work must stop when its signal aborts.
async function withLock(name, work) {
  const hold = spawn("leaselock", ["hold", "--", name], { stdio: ["pipe", "pipe", "inherit"] });
  await once(hold, "spawn");
  hold.stdin.on("error", () => {}); // The exit code reports a loss.
  const [exited, lease] = [once(hold, "exit"), new AbortController()];
  const run = async (token) => work(lease.signal, token);
  const release = () => hold.stdin.end("release\n");
  let working;
  for await (const line of createInterface({ input: hold.stdout })) {
    const { event, token } = JSON.parse(line);
    if (event === "lost") break;
    if (event === "held") {
      working = run(token);
      working.then(release, release);
    }
  }
  lease.abort(new Error(`${name} is no longer held`));
  const [result, [code, signal]] = await Promise.all([working, exited]);
  if (code !== 0) throw new Error(`leaselock hold ended with ${code ?? signal}`);
  return result;
}

await withLock(process.argv[2], async (signal, token) => {
  console.log(`working with token ${token}`);
  await setTimeout(process.argv[3] * 1000, null, { signal });
});
console.log("done");

// The Node.js equivalent of worker.sh.
import { appendFileSync } from "node:fs";
import { setTimeout } from "node:timers/promises";
import { LostError, open } from "leaselock";

const store = open(process.env.LEASELOCK_STORE);

async function hold(name) {
  try {
    await store.lock(name).run(async (guard) => {
      console.log(`${guard.token}`);
      await setTimeout(300_000, undefined, { signal: guard.signal });
    });
  } catch (error) {
    if (!(error instanceof LostError)) throw error;
    console.log("lost");
  }
}

async function once(name) {
  await store.once(name).run(() => console.log("working"));
}

async function count(name, path, rounds) {
  for (let round = 0; round < Number(rounds); round++) {
    await store.lock(name).run(async (guard) => {
      appendFileSync(path, `${guard.token}\n`);
      await setTimeout(50);
      appendFileSync(path, `${guard.token}\n`);
    });
  }
}

await { hold, once, count }[process.argv[2]](...process.argv.slice(3));

// Tests the ways a JavaScript runtime can make a program lose its lock, or hide the loss.
//
// Tests start scenes, which are functions that run as separate programs (see stage.mjs). They run on the runtime that
// LEASELOCK_RUNTIME names.

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { cpSync, readFileSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import { connect } from "node:net";
import { join } from "node:path";
import { pipeline } from "node:stream";
import { before, describe, test } from "node:test";
import { createServer as createTlsServer } from "node:tls";

import {
  awsVariables,
  bareUrl,
  breakLease,
  listen,
  newFolder,
  previousEnd,
  project,
  rival,
  run,
  Scene,
  SHORT_TTL_MS,
  variable,
  wrongStore,
} from "./harness.mjs";

/** Use `short` if a lease must expire or outlast its TTL, and `lively` if the test watches its renewals. */
const short = { ttlMs: SHORT_TTL_MS };
const lively = { renewEveryMs: 500 };

const withoutKeys = { ...awsVariables, AWS_ACCESS_KEY_ID: undefined, AWS_SECRET_ACCESS_KEY: undefined };

const hazards = [];

/** Declares a test that runs on every runtime. `body` receives `start`, which starts a scene on that runtime. */
function hazard(title, body) {
  hazards.push({ title, body });
}

// --- blocked event loop

hazard("a lease outlasts its TTL while the loop is blocked", async ({ start }) => {
  const scene = start(
    ({ store, name, input, tell, blockUntil }) =>
      store.lock(name, input).run(({ signal }) => {
        tell("holding");
        blockUntil("go on");
        return { aborted: signal.aborted };
      }),
    { input: short },
  );
  await scene.hear("holding");
  await assert.rejects(rival.lock(scene.name).acquire({ timeoutMs: 1.2 * SHORT_TTL_MS }), { code: "Busy" });
  scene.tell("go on");
  assert.deepEqual(await scene.result(), { aborted: false });
});

hazard(
  "after a freeze beyond the lease, a guard knows of its loss before the loop turns",
  async ({ start, t, runtime }) => {
    const requests = [];
    const provider = createServer((request, response) => {
      requests.push(request.url);
      response.end();
    });
    // Keep the scene's connection open through the freeze.
    provider.keepAliveTimeout = 0;
    const scene = start(
      async ({ store, name, input, tell, blockUntil, outcome }) => {
        const { once } = await import("node:events");
        // Use a separate guard for each check, because the first check would abort a shared signal permanently.
        const guards = await Promise.all([0, 1, 2, 3, 4].map((n) => store.lock(`${name}/${n}`, input.short).acquire()));
        const signals = guards.map((guard) => guard.signal);
        const combined = AbortSignal.any([signals[4]]);
        // Open the connection now, so that the later `fetch` sends its request immediately.
        await (await fetch(`${input.provider}/before`)).text();
        tell("holding");
        blockUntil("thawed");

        const aborted = signals[0].aborted;
        const answers = [
          outcome(() => signals[1].throwIfAborted()),
          outcome(() => guards[2].check()),
          outcome(() => fetch(`${input.provider}/pay`, { method: "POST", signal: signals[3] })),
        ];
        const [throwIfAborted, check, paying] = await Promise.all(answers);

        // A combined signal can't check the clock, but it must abort as soon as the event loop runs again.
        const alive = setInterval(() => {}, 1000);
        if (!combined.aborted) await once(combined, "abort");
        clearInterval(alive);
        await (await fetch(`${input.provider}/after`)).text();
        return { aborted, throwIfAborted, check, paying, release: await outcome(guards[0].release) };
      },
      { input: { short, provider: `http://${await listen(t, provider)}` } },
    );
    await scene.hear("holding");
    scene.kill("SIGSTOP");
    const ends = await Promise.all([0, 1, 2, 3, 4].map((n) => previousEnd(`${scene.name}/${n}`)));
    assert.deepEqual(ends, Array(5).fill("expired"));
    scene.tell("thawed");
    scene.kill("SIGCONT");

    const seen = await scene.result();
    assert.equal(seen.aborted, true);
    for (const answer of [seen.throwIfAborted, seen.check, seen.release]) assert.match(answer, /^Lost/);
    // In Bun and Deno, `fetch` doesn't read the `aborted` property, so only `check` can prevent the payment there.
    if (runtime === "node") {
      assert.match(seen.paying, /^Lost/);
      assert.deepEqual(requests, ["/before", "/after"]);
    }
  },
);

// --- warnings and nesting

/** A scene that misses two periods. If `input` is true, it exits as soon as the last call's work starts. */
async function missPeriods({ require, input }) {
  const fake = new (require("leaselock/testing").FakeStore)();
  await fake.store.oncePer("job", "3650d", { timezone: "UTC" }).run(() => {});
  await fake.advance(3 * 3650 * 86_400_000);
  await fake.store.oncePer("job", "3650d", { timezone: "UTC" }).run(() => input && process.exit(0));
  return null;
}

hazard("a warning is printed once, even if the program exits at its first chance", async ({ start, runtime }) => {
  // Deno can delay the next tick until after several addon callbacks, so it may exit before printing the warning.
  for (const exits of runtime === "deno" ? [false] : [false, true]) {
    const scene = start(missPeriods, { input: exits });
    await scene.ends(exits ? 1 : 0);
    assert.equal(scene.output.match(/no success in the 2 periods/g)?.length, 1, scene.output);
  }
});

hazard("a worker gets its warnings, and still ends by itself", async ({ start }) => {
  const scene = start(async ({ inWorker }) => {
    const worker = inWorker(async ({ require }) => {
      const codes = [];
      process.on("warning", ({ code }) => codes.push(code));
      const fake = new (require("leaselock/testing").FakeStore)();
      const job = fake.store.oncePer("job", "3650d", { timezone: "UTC" });
      await job.run(() => {});
      await fake.advance(3 * 3650 * 86_400_000);
      await job.run(() => {});
      return codes;
    });
    return await new Promise((resolve) => worker.on("exit", resolve));
  });
  assert.deepEqual(await scene.hear("worker"), ["LEASELOCK_SCHEDULE"]);
  assert.equal(await scene.result(), 0);
});

hazard("work that awaits its own lock gets an error, and its task with a timeout a turn", async ({ start }) => {
  const scene = start(async ({ store, name, outcome }) => {
    const lock = store.lock(name);
    const ask = (options) => outcome(() => lock.run(() => {}, options));
    let task;
    const [awaited] = await lock.run(() => {
      task = ask({ timeoutMs: 600_000 });
      return Promise.all([ask(), lock.inspect()]);
    });
    return { awaited, task: await task };
  });
  assert.deepEqual(await scene.result(), { awaited: "Deadlock", task: "fine" });
});

// --- credentials

hazard("a provider of the AWS SDK is asked once, so a blocked loop does not stop the renewals", async ({ start }) => {
  const config = join(newFolder(), "config");
  const answer = {
    Version: 1,
    AccessKeyId: awsVariables.AWS_ACCESS_KEY_ID,
    SecretAccessKey: awsVariables.AWS_SECRET_ACCESS_KEY,
    Expiration: new Date(Date.now() + 3_600_000),
  };
  writeFileSync(`${config}.json`, JSON.stringify(answer));
  writeFileSync(config, `[default]\ncredential_process = cat "${config}.json"\n`);
  const scene = start(
    async ({ leaselock, require, name, input, tell, blockUntil }) => {
      const provider = require("@aws-sdk/credential-provider-process").fromProcess();
      let calls = 0;
      const credentials = () => {
        calls += 1;
        return provider();
      };
      const lock = leaselock.open(input.bareUrl, { credentials }).lock(name, input.short);
      await lock.run(() => {
        tell("holding");
        blockUntil("go on");
      });
      return { calls };
    },
    { input: { bareUrl, short }, env: { ...withoutKeys, AWS_CONFIG_FILE: config } },
  );
  await scene.hear("holding");
  await assert.rejects(rival.lock(scene.name).acquire({ timeoutMs: 1.2 * SHORT_TTL_MS }), { code: "Busy" });
  scene.tell("go on");
  assert.deepEqual(await scene.result(), { calls: 1 });
});

hazard("a provider that fails gives an error, and does not end the process", async ({ start }) => {
  const scene = start(
    ({ leaselock, name, input, outcome }) => {
      const providers = [
        () => Promise.reject(new Error("not logged in")),
        () => {
          throw new Error("not logged in");
        },
        async () => undefined,
        async () => ({ accessKeyId: 1 }),
      ];
      const inspect = (credentials) => leaselock.open(input, { credentials }).lock(name).inspect();
      return Promise.all(providers.map((provider) => outcome(() => inspect(provider))));
    },
    { input: bareUrl, env: withoutKeys },
  );
  assert.deepEqual(await scene.result(), Array(4).fill("MissingCredentials"));
});

// --- exits

const exits = {
  // The work of `once` is unfinished, so the process fails.
  "process.exit(0)": 1,
  "process.exit(1)": 1,
  SIGTERM: "SIGTERM",
  "an uncaught exception": 1,
  "an unhandled rejection": 1,
};

/** Returns how a hold ends after an uncaught error. Only Deno still lets the addon clean up. */
const endAfterError = (runtime) => (runtime === "deno" ? "interrupted" : "expired");

for (const [how, status] of Object.entries(exits)) {
  hazard(`after ${how} in the middle of the work, the next holder sees no release`, async ({ start, runtime }) => {
    const scene = start(
      ({ store, name, input, serveForever }) => {
        const fail = () => {
          throw new Error("elsewhere");
        };
        const ends = {
          "process.exit(0)": () => process.exit(0),
          "process.exit(1)": () => process.exit(1),
          SIGTERM: () => process.kill(process.pid, "SIGTERM"),
          "an uncaught exception": () => setTimeout(fail),
          "an unhandled rejection": () => Promise.resolve().then(fail),
        };
        const work = () => {
          ends[input.how]();
          return serveForever();
        };
        return store.lock(name, input.short).run(() => store.once(`${name}/key`, input.short).run(work));
      },
      { input: { short, how } },
    );
    await scene.ends(status);
    const end = /exception|rejection/.test(how) ? endAfterError(runtime) : "expired";
    assert.equal(await previousEnd(scene.name), end);
    const again = rival.once(`${scene.name}/key`).run(({ attempt, previous }) => [attempt, previous.ended]);
    assert.deepEqual(await again, [2, end]);
  });
}

hazard("after a crash beside an acquired guard, the next holder sees no release", async ({ start, runtime }) => {
  const scene = start(
    async ({ store, name, input }) => {
      await store.lock(name, input).acquire();
      throw new Error("the work has failed");
    },
    { input: short },
  );
  await scene.ends(1);
  assert.equal(await previousEnd(scene.name), endAfterError(runtime));
});

hazard("work that can never go on ends the process, and its hold as interrupted", async ({ start }) => {
  const scene = start(({ store, name }) => store.lock(name).run(() => new Promise(() => {})));
  await scene.ends(0);
  assert.equal(await previousEnd(scene.name), "interrupted");
});

// --- what keeps the process alive

hazard(
  "holding does not keep the process alive, and the lock is released when the loop runs empty",
  async ({ start }) => {
    const scene = start(async ({ store, name }) => {
      const { signal } = await store.lock(name).acquire();
      signal.addEventListener("abort", () => {});
    });
    await scene.result();
    assert.equal(await previousEnd(scene.name), "released");
  },
);

hazard("waiting keeps the process alive", async ({ start }) => {
  const name = randomUUID();
  const guard = await rival.lock(name).acquire();
  const scene = start(({ store, input }) => store.lock(input, { fair: true }).run(({ token }) => token), {
    input: name,
  });
  await scene.sees("a waiter", rival.lock(name), ({ waiters }) => waiters.length > 0);
  await guard.release();
  assert.ok((await scene.result()) > guard.token);
});

hazard("a leader that only waits for its signal stays alive until it has lost", async ({ start }) => {
  const scene = start(
    async ({ store, name, input, tell, outcome }) => {
      const { once } = await import("node:events");
      const lead = ({ signal }) => {
        tell("leading");
        return once(signal, "abort");
      };
      return outcome(() => store.election(name, input).run(lead));
    },
    { input: lively },
  );
  await scene.hear("leading");
  await scene.renews(rival.election(scene.name));
  await breakLease(scene.name);
  assert.equal(await scene.result(), "Lost: broken");
});

// --- garbage collection

hazard("the collector releases nothing, although the program refers to neither guard nor store", async ({ start }) => {
  const scene = start(
    async ({ leaselock, url, name, input, tell, serveForever }) => {
      const { setTimeout: sleep } = await import("node:timers/promises");
      let collected = 0;
      const registry = new FinalizationRegistry(() => (collected += 1));
      // These objects become garbage along with the guards, so their finalization proves that the collector ran.
      const watch = (guard) => registry.register({ guard }, null);
      const open = () => leaselock.open(url);

      await open().lock(`${name}/lock`, input).acquire().then(watch);
      await open()
        .lockAll([`${name}/first`, `${name}/second`], input)
        .acquire()
        .then(watch);
      await new Promise((started) => {
        const stuck = (run) => new Promise(() => started(watch(run)));
        void open().once(`${name}/key`, input).run(stuck);
      });

      // A finalizer can create more garbage, so keep collecting for a few more rounds.
      for (let rounds = 0; rounds < 3; rounds += collected === 3 ? 1 : 0) {
        globalThis.gc();
        await sleep(20);
      }
      tell("collected");
      await serveForever();
    },
    { input: lively },
  );
  await scene.hear("collected");
  const locks = ["lock", "first", "second"].map((part) => rival.lock(`${scene.name}/${part}`));
  await Promise.all([...locks, rival.once(`${scene.name}/key`)].map((lock) => scene.renews(lock)));
});

// --- workers

hazard(
  "a terminated worker ends its holds as interrupted, and leaves those of other threads alone",
  async ({ start }) => {
    const scene = start(
      async ({ store, name, input, inWorker, hear, tell, serveForever }) => {
        await store.lock(`${name}/main`, input).acquire();
        const worker = inWorker(async ({ store, name, tell, serveForever }) => {
          await store.lock(`${name}/acquired`).acquire();
          await store.lockAll([`${name}/first`, `${name}/second`]).run(() =>
            store.once(`${name}/key`).run(({ signal }) => {
              tell("working", signal.aborted);
              return serveForever();
            }),
          );
        });
        await hear("working");
        await worker.terminate();
        tell("terminated");
        await serveForever();
      },
      { input: lively },
    );
    await scene.hear("terminated");
    for (const part of ["acquired", "first", "second"]) {
      assert.equal(await previousEnd(`${scene.name}/${part}`), "interrupted", part);
    }
    const again = rival.once(`${scene.name}/key`).run(({ attempt, previous }) => [attempt, previous.ended]);
    assert.deepEqual(await again, [2, "interrupted"]);
    await scene.renews(rival.lock(`${scene.name}/main`));
  },
);

hazard("a worker that crashes in the middle of the work ends its hold as interrupted", async ({ start }) => {
  const scene = start(async ({ inWorker, tell, serveForever }) => {
    const worker = inWorker(({ store, name, serveForever }) =>
      store.lock(name).run(() => {
        setTimeout(() => {
          throw new Error("elsewhere");
        });
        return serveForever();
      }),
    );
    worker.on("error", ({ message }) => tell("crashed", message));
    await serveForever();
  });
  assert.match(await scene.hear("crashed"), /elsewhere/);
  assert.equal(await previousEnd(scene.name), "interrupted");
});

hazard("a worker whose loop ran empty, but which went on and then exited, counts as interrupted", async ({ start }) => {
  const scene = start(({ inWorker }) => {
    inWorker(async ({ store, name }) => {
      await store.lock(name).acquire();
      process.once("beforeExit", () => setTimeout(() => process.exit(0), 100));
    });
  });
  await scene.result();
  assert.equal(await previousEnd(scene.name), "interrupted");
});

hazard("a terminated worker leaves the queue", async ({ start }) => {
  const name = randomUUID();
  const lock = rival.lock(name);
  const guard = await lock.acquire();
  const scene = start(
    async ({ inWorker, hear, tell, serveForever }) => {
      const worker = inWorker(({ store, input }) => store.lock(input, { fair: true }).acquire());
      await hear("queued");
      await worker.terminate();
      tell("terminated");
      await serveForever();
    },
    { input: name },
  );
  await scene.sees("a waiter", lock, ({ waiters }) => waiters.length > 0);
  scene.tell("queued");
  await scene.hear("terminated");
  await scene.sees("an empty queue", lock, ({ waiters }) => waiters.length === 0);
  await guard.release();
  assert.equal(await lock.run(({ previous }) => previous.token), guard.token);
});

hazard("a worker can be terminated while its provider of credentials is asked", async ({ start }) => {
  const scene = start(
    async ({ url, name, inWorker, hear, require }) => {
      const worker = inWorker(({ leaselock, name, input, tell, serveForever }) => {
        const credentials = () => {
          tell("asked");
          return serveForever();
        };
        return leaselock.open(input, { credentials }).lock(name).acquire();
      });
      await hear("asked");
      await worker.terminate();
      return require("leaselock")
        .open(url)
        .lock(name)
        .run(({ previous }) => ({ previous }));
    },
    { input: bareUrl, env: withoutKeys },
  );
  assert.deepEqual(await scene.result(), { previous: null });
});

// A runtime may unload an addon when the last thread that loaded it exits, even while the addon's own thread is
// running.
hazard("workers come and go in a process whose main thread never loads the package", async ({ start, runtime }) => {
  const scene = start(async ({ inWorker, hear }) => {
    const { once } = await import("node:events");
    const ends = [];
    for (const topic of ["first", "second", "third"]) {
      const acquire = async ({ store, name }) => (await store.lock(name).acquire()).previous?.ended ?? null;
      await once(inWorker(acquire, topic), "exit");
      ends.push(await hear(topic));
    }
    return ends;
  });
  // Deno doesn't tell a worker when its event loop is empty, so the package must assume it was interrupted.
  const end = runtime === "deno" ? "interrupted" : "released";
  assert.deepEqual(await scene.result(), [null, end, end]);
});

// --- aborts

for (const kind of ["lock", "lockAll", "once"]) {
  hazard(`an abort at the moment of the grant leaves no trace: ${kind}`, async ({ start }) => {
    const name = randomUUID();
    const lock = kind === "once" ? rival.once(name) : rival.lock(name);
    const hasQueue = kind !== "once";
    // Hold the lock first so that the scene has to wait, and the grant arrives while its event loop is blocked.
    const [entered, leave] = [Promise.withResolvers(), Promise.withResolvers()];
    const first = lock.run(({ token }) => {
      entered.resolve(token);
      return leave.promise;
    });
    const token = await entered.promise;

    const scene = start(
      async ({ store, input, tell, hear, blockUntil, serveForever }) => {
        const caller = new AbortController();
        let worked = false;
        const lock = store[input.kind](input.kind === "lockAll" ? [input.name] : input.name, input.options);
        // Warm up the store. After its first use, it can grant a lock without any help from this thread.
        await store.lock(`${input.name}/first`).run(() => {});
        const failure = lock.run(() => (worked = true), { signal: caller.signal }).catch((error) => error);
        await hear("queued");
        tell("blocked");
        blockUntil("granted");
        caller.abort();
        tell("rejected", { withReason: (await failure) === caller.signal.reason, worked });
        await serveForever();
      },
      { input: { kind, name, options: { ...lively, fair: hasQueue } } },
    );
    if (hasQueue) await scene.sees("a waiter", lock, ({ waiters }) => waiters.length > 0);
    scene.tell("queued");
    await scene.hear("blocked");
    leave.reject(new Error("the first attempt"));
    await assert.rejects(first, /the first attempt/);
    await scene.sees("the grant", lock, ({ holders: [holder] }) => holder?.renewals >= 2);
    scene.tell("granted");

    assert.deepEqual(await scene.hear("rejected"), { withReason: true, worked: false });
    await scene.sees("the release", lock, ({ holders }) => holders.length === 0);
    // The next holder must still see that the last work to run failed.
    const next = await lock.run(({ previous, attempt }) => [previous.token, previous.ended, attempt ?? null]);
    assert.deepEqual(next, [token, "failed", kind === "once" ? 2 : null]);
  });
}

// --- await using

hazard("await using releases at the end of the block, and has the traps that the documents name", async ({ start }) => {
  const traps = async ({ store, name, outcome }) => {
    const { setImmediate: yieldToLoop } = await import("node:timers/promises");
    const work = async (guard) => {
      await yieldToLoop();
      guard.check();
    };
    const attempts = {
      async right(lock) {
        await using guard = await lock.acquire();
        return await work(guard);
      },
      async returnWithoutAwait(lock) {
        await using guard = await lock.acquire();
        const unfinished = work(guard);
        unfinished.catch(() => {});
        return unfinished;
      },
      async usingWithoutAwait(lock) {
        using guard = await lock.acquire();
        await work(guard);
      },
      async acquireWithoutAwait(lock) {
        const acquired = lock.acquire();
        try {
          await using guard = acquired;
          await work(guard);
        } finally {
          await acquired;
        }
      },
    };
    const seen = {};
    for (const [title, attempt] of Object.entries(attempts)) {
      const lock = store.lock(`${name}/${title}`);
      seen[title] = [await outcome(() => attempt(lock)), (await lock.inspect()).state];
    }
    return seen;
  };
  assert.deepEqual(await start(traps).result(), {
    right: ["fine", "free"],
    returnWithoutAwait: ["Lost: released", "free"],
    usingWithoutAwait: ["TypeError", "held"],
    acquireWithoutAwait: ["TypeError", "held"],
  });
});

hazard("await using reports a loss once, and not inside a SuppressedError", async ({ start }) => {
  const lose = async ({ store, name, tell, hear, outcome }) => {
    const reactions = {
      check: (guard) => guard.check(),
      throwIfAborted: (guard) => guard.signal.throwIfAborted(),
      confirm: (guard) => guard.confirm(),
      none: () => {},
    };
    const seen = {};
    const attempt = async (title, react) => {
      await using guard = await store.lock(`${name}/${title}`, { renewEveryMs: 500 }).acquire();
      const { signal } = guard;
      tell(`holding ${title}`);
      signal.addEventListener("abort", () => tell(`lost ${title}`));
      await hear(`lost ${title}`);
      await react(guard);
    };
    const record = async ([title, react]) => (seen[title] = await outcome(() => attempt(title, react)));
    await Promise.all(Object.entries(reactions).map(record));
    return seen;
  };
  const scene = start(lose);
  const titles = ["check", "throwIfAborted", "confirm", "none"];
  for (const title of titles) {
    await scene.hear(`holding ${title}`);
    await breakLease(`${scene.name}/${title}`);
  }
  assert.deepEqual(await scene.result(), Object.fromEntries(titles.map((title) => [title, "Lost: broken"])));
});

// --- errors and contexts

hazard("an error has its class and its caller's stack, also in a second copy of the package", async ({ start }) => {
  const copy = join(newFolder(), "leaselock");
  cpSync(join(project, "node_modules/leaselock"), copy, { recursive: true });
  const scene = start(
    async ({ leaselock, store, name, input, require }) => {
      const other = require(input);
      const guard = await store.lock(name).acquire();
      async function chargeCustomer() {
        await store.lock(name).run(() => {}, { timeoutMs: 0 });
      }
      const error = await chargeCustomer().catch((error) => error);
      await guard.release();
      return {
        isAnotherCopy: other.BusyError !== leaselock.BusyError,
        classes: ["LeaselockError", "BusyError", "LostError"].filter((kind) => error instanceof other[kind]),
        code: error.code,
        stackNamesCaller: error.stack.includes("chargeCustomer"),
      };
    },
    { input: copy },
  );
  assert.deepEqual(await scene.result(), {
    isAnotherCopy: true,
    classes: ["LeaselockError", "BusyError"],
    code: "Busy",
    stackNamesCaller: true,
  });
});

hazard(
  "work and listeners see their caller's context, and the runtime's AbortError becomes a LostError",
  async ({ start }) => {
    const scene = start(
      async ({ store, name, input, tell, outcome }) => {
        const { AsyncLocalStorage } = await import("node:async_hooks");
        const { setTimeout: sleep } = await import("node:timers/promises");
        const storage = new AsyncLocalStorage();
        const lock = store.lock(name, input);
        const seen = {};
        const work = async ({ signal }) => {
          seen.work = storage.getStore();
          signal.addEventListener("abort", () => (seen.listener = storage.getStore()));
          tell("working");
          await sleep(600_000, null, { signal });
        };

        // A different request hands us the lock. That request's async context must not leak into ours.
        const earlier = await storage.run("request 6", () => lock.acquire());
        const ended = storage.run("request 7", () => outcome(() => lock.run(work)));
        await storage.run("request 6", earlier.release);
        seen.run = await ended;
        return seen;
      },
      { input: lively },
    );
    await scene.hear("working");
    await breakLease(scene.name);
    assert.deepEqual(await scene.result(), { work: "request 7", listener: "request 7", run: "Lost: broken" });
  },
);

// --- finished work

hazard("work that reads its aborted signal runs again, and work that prints it is done", async ({ start }) => {
  const scene = start(async ({ store, name, outcome }) => {
    const seen = {};
    for (const [kind, use] of Object.entries({ read: (signal) => signal.aborted, print: console.log })) {
      const stop = new AbortController();
      const once = store.once(`${name}/${kind}`);
      const work = ({ signal }) => {
        stop.abort();
        use(signal);
        return "first";
      };
      seen[kind] = [await outcome(() => once.run(work, { signal: stop.signal })), await once.run(() => "second")];
    }
    return seen;
  });
  assert.deepEqual(await scene.result(), { read: ["AbortError", "second"], print: ["fine", "first"] });
});

hazard("work whose process is killed runs again", async ({ start }) => {
  const scene = start(
    ({ store, name, input, tell, serveForever }) =>
      store.once(name, input).run(() => {
        tell("working");
        return serveForever();
      }),
    { input: short },
  );
  await scene.hear("working");
  scene.kill("SIGKILL");
  assert.equal(await rival.once(scene.name).run(({ attempt }) => attempt), 2);
});

// --- results and names

hazard(
  "once stores plain data of any realm, and never runs again for a result that it cannot store",
  async ({ start }) => {
    const scene = start(async ({ store, name }) => {
      const { runInNewContext } = await import("node:vm");
      const results = {
        nothing: undefined,
        optional: { id: 1, note: undefined },
        foreign: runInNewContext("({ ids: [1] })"),
        parsed: await new Response('{"id":1}').json(),
        date: { at: new Date(0) },
        response: new Response("paid"),
      };
      const seen = {};
      for (const [kind, result] of Object.entries(results)) {
        const call = (work) => store.once(`${name}/${kind}`).run(work);
        await call(() => result).catch(() => {});
        seen[kind] = await call(() => "ran again").catch((error) => error.code);
      }
      return seen;
    });
    assert.deepEqual(await scene.result(), {
      nothing: null,
      optional: { id: 1 },
      foreign: { ids: [1] },
      parsed: { id: 1 },
      date: { at: "1970-01-01T00:00:00.000Z" },
      response: "ResultMissing",
    });
  },
);

// Passing a string to Rust would turn every lone surrogate into U+FFFD, so one caller could get another's result.
hazard("names that could stand for several things are refused", async ({ start }) => {
  const scene = start(({ leaselock, store, name, outcome }) => {
    const cut = "👍".slice(0, 1);
    const order = {};
    const attempts = [
      () => store.once(`${name}/👍`).run(() => {}),
      () => store.once(`${name}/${cut}`).run(() => {}),
      () => store.lock(`${name}/${cut}`).run(() => {}),
      () => store.lockAll([`${name}/${cut}`]).run(() => {}),
      () => store.each(name).run([cut], () => {}),
      () => leaselock.escape(cut),
      () => store.once(`${name}/${order.id}`).run(() => {}),
    ];
    return Promise.all(attempts.map(outcome));
  });
  assert.deepEqual(await scene.result(), ["fine", ...Array(6).fill("InvalidName")]);
});

// --- settings

hazard("the store is the one that process.env names, and not the one that the shell named", async ({ start, t }) => {
  const storeOfShell = await wrongStore(t);
  const scene = start(
    async ({ inWorker, hear, ...stage }) => {
      const lock = ({ require, name, input }) => {
        process.env.AWS_ENDPOINT_URL = input.endpoint;
        return require("leaselock")
          .open(input.bareUrl)
          .lock(name)
          .run(({ token }) => token);
      };
      // Run the worker first, because on some runtimes the main thread's changes do reach the C environment.
      inWorker(lock);
      return [await hear("worker"), await lock(stage)];
    },
    {
      input: { bareUrl, endpoint: awsVariables.AWS_ENDPOINT_URL },
      env: { ...awsVariables, AWS_ENDPOINT_URL: storeOfShell.endpoint },
    },
  );
  const tokens = await scene.result();
  const { history } = await rival.lock(scene.name).inspect();
  assert.deepEqual(new Set(history.map(({ token }) => token)), new Set(tokens));
  assert.equal(storeOfShell.requests, 0);
});

/** A script that creates a certificate authority, and a server certificate signed by it. */
const CERTIFICATES = `
  make() { openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 "$@"; }
  make -subj /CN=authority -keyout authority.key -out authority.pem
  make -subj /CN=store -keyout store.key -out store.pem -CA authority.pem -CAkey authority.key \\
    -addext basicConstraints=critical,CA:FALSE -addext subjectAltName=IP:127.0.0.1`;

hazard("NODE_EXTRA_CA_CERTS counts, and the system needs no certificates of its own", async ({ start, t }) => {
  const folder = newFolder();
  await run("sh", ["-ec", CERTIFICATES], { cwd: folder });
  const [key, cert] = ["store.key", "store.pem"].map((file) => readFileSync(join(folder, file)));
  const relay = createTlsServer({ key, cert }, (client) => {
    pipeline(client, connect(new URL(awsVariables.AWS_ENDPOINT_URL).port, "127.0.0.1"), client, () => {});
  });
  const endpoint = { AWS_ENDPOINT_URL: `https://${await listen(t, relay)}`, AWS_ALLOW_HTTP: undefined };
  const inspect = ({ leaselock, name, input }) =>
    leaselock
      .open(input)
      .lock(name)
      .inspect()
      .then(({ state }) => state, String);
  const inspectWith = (env) =>
    start(inspect, { input: bareUrl, env: { ...awsVariables, ...endpoint, ...env } }).result();

  const extra = { NODE_EXTRA_CA_CERTS: join(folder, "authority.pem") };
  const bareSystem = { SSL_CERT_FILE: "/dev/null", SSL_CERT_DIR: newFolder() };
  assert.equal(await inspectWith(extra), "absent");
  assert.equal(await inspectWith({ ...extra, ...bareSystem }), "absent");
  // The client only gets as far as the TLS handshake because it has the runtime's bundled certificates.
  assert.match(await inspectWith(bareSystem), /is not trusted/);
  // An unreadable file isn't an error in itself, because Node.js only warns about it too.
  assert.match(await inspectWith({ NODE_EXTRA_CA_CERTS: join(folder, "missing.pem") }), /is not trusted/);
});

// These tests mostly wait for leases. With higher concurrency, starting them all would stall the host.
describe("hazards", { concurrency: 8 }, () => {
  // The first lock in a store runs the store check. Run it once here, so that the scenes don't have to.
  before(() => rival.lock("first").run(() => {}));

  const runtime = variable("LEASELOCK_RUNTIME");
  for (const { title, body } of hazards) {
    test(`${runtime}: ${title}`, (t) => body({ t, runtime, start: (...rest) => new Scene(t, runtime, ...rest) }));
  }
});

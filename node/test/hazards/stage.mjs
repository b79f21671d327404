// What a scene can use. A scene is a function that runs as a program of its own, on the runtime under test.
//
// Its source text is written to a file, so it cannot use the variables around it. It gets a `Stage` instead.
// The scene and its test talk through files, because those also work while the event loop is blocked, and because
// no pipe or socket then keeps the process alive.

import { randomUUID } from "node:crypto";
import { existsSync, readFileSync, renameSync, writeFileSync } from "node:fs";
import { createRequire } from "node:module";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { Worker } from "node:worker_threads";

/** No wait of a test takes this long, even on a busy host. */
export const PATIENCE_MS = 300_000;

const POLL_MS = 50;

/** Waits until `condition` gives something true, and returns that. */
export async function until(what, condition, everyMs = POLL_MS) {
  const deadline = performance.now() + PATIENCE_MS;
  for (;;) {
    const found = await condition();
    if (found) return found;
    if (performance.now() > deadline) throw new Error(`waited in vain for ${what}`);
    await sleep(everyMs);
  }
}

/** Named messages in a folder. Each is sent once. */
export class Messages {
  #folder;

  constructor(folder) {
    this.#folder = folder;
  }

  tell = (topic, value = null) => {
    const path = join(this.#folder, topic);
    writeFileSync(`${path}.new`, JSON.stringify(value));
    renameSync(`${path}.new`, path);
  };

  has = (topic) => existsSync(join(this.#folder, topic));

  hear = async (topic) => {
    await until(`the message "${topic}"`, () => this.has(topic));
    return JSON.parse(readFileSync(join(this.#folder, topic), "utf8"));
  };

  /** Like `hear`, but the event loop does not turn meanwhile. */
  blockUntil = (topic) => {
    const deadline = performance.now() + PATIENCE_MS;
    while (!this.has(topic)) {
      if (performance.now() > deadline) throw new Error(`waited in vain for the message "${topic}"`);
      Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, POLL_MS);
    }
  };
}

/** The package is loaded when a scene first asks for it, so a scene can also leave that to its workers. */
class Stage extends Messages {
  #setting;

  constructor(setting) {
    super(setting.folder);
    this.#setting = setting;
    this.require = createRequire(join(setting.folder, "scene.js"));
    /** The URL of the store, and a name that no other test uses. */
    this.url = setting.url;
    this.name = setting.name;
    /** Whatever the test passes on. */
    this.input = setting.input;
  }

  get leaselock() {
    return this.require("leaselock");
  }

  get store() {
    return this.leaselock.open(this.url);
  }

  /** Starts another scene in a worker thread. What it returns becomes the message `topic`. */
  inWorker = (scene, topic = "worker") => new Worker(writeScene(scene, { ...this.#setting, topic }));

  /** Calls `action`, and returns a word for how that ended, such as "fine", "Busy" or "Lost: broken". */
  outcome = async (action) => {
    try {
      await action();
      return "fine";
    } catch (error) {
      if (!(error instanceof this.leaselock.LeaselockError)) return error.name;
      return error.code === "Lost" ? `Lost: ${error.reason}` : error.code;
    }
  };

  /** Never ends, and keeps the thread alive, as a server does. */
  serveForever = () => new Promise(() => setInterval(() => {}, 1000));
}

/** Writes the program of a scene, and returns its path. */
export function writeScene(scene, setting) {
  const path = join(setting.folder, `${randomUUID()}.mjs`);
  const imports = `import { play } from ${JSON.stringify(import.meta.url)};`;
  writeFileSync(path, `${imports}\nplay(${JSON.stringify(setting)}, ${scene});\n`);
  return path;
}

/** Nobody awaits this, because Node.js would change the exit code of a program that ends in a top-level `await`. */
export async function play(setting, scene) {
  const stage = new Stage(setting);
  stage.tell(setting.topic, await scene(stage));
}

// Helpers for scenes. A scene is a function that runs as a separate program on the runtime under test.
//
// The scene's source is written to a file, so it can't capture variables. It receives a `Stage` instead.
//
// A scene and its test communicate through files. Files still work while the event loop is blocked and, unlike a pipe
// or socket, don't keep the process alive.

import { randomUUID } from "node:crypto";
import { existsSync, readFileSync, renameSync, writeFileSync } from "node:fs";
import { createRequire } from "node:module";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { Worker } from "node:worker_threads";

/** The timeout for waits in tests. No wait should take this long, even on a busy host. */
export const PATIENCE_MS = 300_000;

const POLL_MS = 50;

/** Polls until `condition` returns a truthy value, and returns that value. */
export async function until(what, condition, everyMs = POLL_MS) {
  const deadline = performance.now() + PATIENCE_MS;
  for (;;) {
    const found = await condition();
    if (found) return found;
    if (performance.now() > deadline) throw new Error(`waited in vain for ${what}`);
    await sleep(everyMs);
  }
}

/** Named messages, stored as files in a directory. Each is sent once. */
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

  /** Like `hear`, but blocks the event loop while it waits. */
  blockUntil = (topic) => {
    const deadline = performance.now() + PATIENCE_MS;
    while (!this.has(topic)) {
      if (performance.now() > deadline) throw new Error(`waited in vain for the message "${topic}"`);
      Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, POLL_MS);
    }
  };
}

/**
 * The argument that a scene receives. It loads the package lazily, so a scene can choose to load it only in workers.
 */
class Stage extends Messages {
  #setting;

  constructor(setting) {
    super(setting.folder);
    this.#setting = setting;
    this.require = createRequire(join(setting.folder, "scene.js"));
    /** The store URL. `name`, below, is a lock name that no other test uses. */
    this.url = setting.url;
    this.name = setting.name;
    /** Arbitrary input from the test. */
    this.input = setting.input;
  }

  get leaselock() {
    return this.require("leaselock");
  }

  get store() {
    return this.leaselock.open(this.url);
  }

  /** Starts another scene in a worker thread. Its return value is sent as the message `topic`. */
  inWorker = (scene, topic = "worker") => new Worker(writeScene(scene, { ...this.#setting, topic }));

  /** Calls `action`, and returns a label for its outcome, such as "fine", "Busy" or "Lost: broken". */
  outcome = async (action) => {
    try {
      await action();
      return "fine";
    } catch (error) {
      if (!(error instanceof this.leaselock.LeaselockError)) return error.name;
      return error.code === "Lost" ? `Lost: ${error.reason}` : error.code;
    }
  };

  /** Never resolves, and keeps the thread alive as a server would. */
  serveForever = () => new Promise(() => setInterval(() => {}, 1000));
}

/** Writes a program that runs `scene`, and returns its path. */
export function writeScene(scene, setting) {
  const path = join(setting.folder, `${randomUUID()}.mjs`);
  const imports = `import { play } from ${JSON.stringify(import.meta.url)};`;
  writeFileSync(path, `${imports}\nplay(${JSON.stringify(setting)}, ${scene});\n`);
  return path;
}

/**
 * Runs a scene and sends its result to the test. Don't await this: Node.js changes the exit code of a program that ends
 * during a top-level `await`.
 */
export async function play(setting, scene) {
  const stage = new Stage(setting);
  stage.tell(setting.topic, await scene(stage));
}

// Access to the user's own objects, including fenced writes, which a former holder can't overwrite.

import { isUint8Array } from "node:util/types";
import { checkBoolean, checkName, checkOptions, checkRecord, checkText, invalid } from "./arguments.js";
import { call } from "./call.js";
import { callAddon, LeaselockError } from "./errors.js";
import type { Lease } from "./lease.js";
import { type NativeClaimed, type NativeFence, type NativeObjects, type NativeStore, native } from "./native.js";

/** The content of an object. A string is written as UTF-8. */
export type Data = string | Uint8Array;

/** Options for `guard.fence`. */
export interface FenceOptions {
  /** Where to write, such as `otherStore.objects()`. Defaults to the lock's own store. Required for a quorum lock. */
  objects?: Objects | undefined;
  /** With `lockAll`, the name of the lock whose token the fence uses. */
  name?: string | undefined;
  /** HTTP headers, such as "Content-Type", for objects that the fence creates. Existing objects keep their headers. */
  headers?: Record<string, string> | undefined;
  /** Metadata for objects that the fence creates: at most 8 KiB (2 KB on S3). Like headers, it must be ASCII. */
  metadata?: Record<string, string> | undefined;
}

/** Options for `Store.objects`. */
export interface ObjectsOptions {
  /**
   * Whether a fence that uses these `objects` may write non-JSON content on S3. Such content is padded at the very end
   * with 64 characters (spaces and tabs).
   *
   * Enable this only if every reader ignores the padding, which corrupts CSV, YAML and many binary formats. You don't
   * need this option to read padded objects.
   */
  allowPadding?: boolean | undefined;
}

/**
 * Access to your own objects in a store. Created by `Store.objects`.
 *
 * A path is the object's key relative to the store's URL, and is used exactly as written. A path that isn't a valid
 * key, such as `a//b`, is rejected with the code "InvalidName".
 *
 * To modify an object, use a lock and a fence in every program that writes it. **If a Python or Rust program uses
 * leaselock's `update` while you write with a cloud SDK, a change can be applied twice.**
 */
export class Objects {
  readonly #native: NativeObjects;

  /** @internal */
  constructor(store: NativeStore, options: unknown) {
    const { allowPadding = false } = checkOptions(options, { allowPadding: checkBoolean }, "objects()");
    this.#native = callAddon(() => new native.Objects(store, allowPadding));
  }

  /** @internal */
  static nativeOf(objects: unknown, what: string): NativeObjects {
    const isObjects = typeof objects === "object" && objects !== null && #native in objects;
    return isObjects ? objects.#native : invalid(what, "the result of store.objects()", objects);
  }

  /** Reads an object, stripping anything that a fence added to it. Returns null if the object doesn't exist. */
  async read(path: string): Promise<Buffer | null> {
    checkName(path, "the path of read()");
    return await call(() => this.#native.read(path));
  }

  /**
   * Creates an object without taking a lock.
   *
   * Don't use it to mark a job as started: after a crash, the object remains and the job can never run again. Use
   * `Store.once` instead.
   *
   * A delayed request can recreate an object that has since been deleted. The call sends a single request, and needs
   * two copies of the data in memory.
   *
   * Don't guard a job by creating an "I have started" object. If the job crashes, the object remains and the job can
   * never run again. Use `Store.once` instead.
   *
   * @throws {LeaselockError} With the code "AlreadyExists" if the object already exists.
   * @throws {UnconfirmedError} The object may or may not have been written.
   */
  async putNew(path: string, data: Data): Promise<void> {
    await call(() => this.#native.putNew(checkName(path, "the path of putNew()"), checkData(data, "putNew()")));
  }
}

/**
 * Writes objects while protecting them from former holders of the lock. Created by `guard.fence()`.
 *
 * A process can freeze, lose its lock without noticing, and write when it wakes up. To guard against this, a fence
 * marks each object with the guard's token, and the store refuses to replace an object that has a larger token. An
 * object is protected only if every holder writes it through a fence.
 *
 * Any write can reject with an `UnconfirmedError` if its outcome is unknown.
 *
 * On S3, `claim`, `put` and `putFenced` add whitespace to the content. They therefore reject with the code
 * "InvalidOptions" unless the content is a JSON object or array, or JSON Lines of objects or arrays. For other formats,
 * write each file under a new name with `putNew`, or see `allowPadding` in `ObjectsOptions`.
 *
 * Padding turns empty content into a line of whitespace, which many JSON Lines readers reject. YAML parsers may reject
 * its tabs.
 *
 * In a directory store, reading or claiming a plain file fails.
 */
export class Fence {
  /** The fencing token that this fence marks objects with. */
  readonly token: number;
  readonly #native: NativeFence;

  /** @internal */
  constructor(lease: Lease, options: unknown) {
    // An `Objects` would be mistaken for empty options, and the fence would silently write to the lock's own store.
    if (options instanceof Objects) {
      throw new LeaselockError("fence() takes options, so write fence({ objects })", "InvalidOptions");
    }
    const accepted = { objects: Objects.nativeOf, name: checkName, headers: checkTexts, metadata: checkTexts };
    const { objects = ownObjects(lease), ...others } = checkOptions(options, accepted, "fence()");
    this.#native = callAddon(() => new native.Fence(lease.native, objects, JSON.stringify(others)));
    this.token = this.#native.token();
  }

  /**
   * Creates an object, such as a data file under a new name. The limits of `Objects.putNew` apply.
   *
   * @throws {LeaselockError} With the code "AlreadyExists" if the object already exists.
   */
  async putNew(path: string, data: Data): Promise<void> {
    await call(() => this.#native.putNew(checkName(path, "the path of putNew()"), checkData(data, "putNew()")));
  }

  /**
   * Writes an object, replacing anything that you or an earlier holder wrote there.
   *
   * If the new content depends on the old content, use `claim` instead.
   *
   * @throws {FencedError} A later holder has written or claimed the object. This call didn't change it.
   */
  async putFenced(path: string, data: Data): Promise<void> {
    await call(() =>
      this.#native.putFenced(checkName(path, "the path of putFenced()"), checkData(data, "putFenced()")),
    );
  }

  /**
   * Reads an object and marks it with the token, so that no earlier holder can change it between your read and your
   * write.
   *
   * ```ts
   * const counter = await fence().claim("counter.json");
   * const count = counter.data ? JSON.parse(String(counter.data)).count : 0;
   * await counter.put(JSON.stringify({ count: count + 1 }));
   * ```
   *
   * @throws {FencedError} A later holder has written or claimed the object.
   * @throws {LostError} The guard's lease has ended.
   */
  async claim(path: string): Promise<Claimed> {
    checkName(path, "the path of claim()");
    const { writer, data } = await call(() => this.#native.claim(path));
    return new Claimed(writer, path, this.token, data ?? null);
  }
}

/** An object that earlier holders of the lock can no longer write. Created by `Fence.claim`. */
export class Claimed {
  /** The path of the object. */
  readonly path: string;
  /** The fencing token on the object. */
  readonly token: number;
  readonly #native: NativeClaimed;
  #data: Buffer | null;
  #lastWrite: Promise<unknown> = Promise.resolve();

  /** @internal */
  constructor(writer: NativeClaimed, path: string, token: number, data: Buffer | null) {
    this.path = path;
    this.token = token;
    this.#native = writer;
    this.#data = data;
  }

  /** The content as of the claim or the last successful `put`. Null if the object has never been written. */
  get data(): Buffer | null {
    return this.#data;
  }

  /**
   * Replaces the object's content. Concurrent calls take effect in the order they were made.
   *
   * @throws {FencedError} A later holder has claimed the object. This call didn't change it.
   * @throws {LeaselockError} With the code "Conflict" if an unfenced writer has changed or deleted the object. The
   * content wasn't written.
   * @throws {UnconfirmedError} The content may have been written. In a bucket, this is also thrown if another program
   * has overwritten or deleted the object. In that case the message says so, and you must claim the object again.
   */
  async put(data: Data): Promise<void> {
    // Copy the buffer, because the caller may modify it while we wait for earlier writes.
    const content = Buffer.from(checkData(data, "put()"));
    const write = this.#lastWrite.then(() => call(() => this.#native.put(content)));
    this.#lastWrite = write.catch(() => {});
    await write;
    this.#data = content;
  }
}

function ownObjects({ stores: [store, ...others] }: Lease): NativeObjects {
  if (store && others.length === 0) return callAddon(() => new native.Objects(store, false));
  throw new LeaselockError("a quorum has several stores: pass store.objects() as the objects option", "InvalidOptions");
}

function checkData(data: unknown, method: string): Uint8Array {
  if (isUint8Array(data)) return data;
  if (typeof data !== "string") invalid(`the data of ${method}`, "a string or a Uint8Array", data);
  return Buffer.from(data);
}

function checkTexts(value: unknown, what: string): Record<string, string> {
  const record = checkRecord(value, what);
  for (const [name, text] of Object.entries(record)) checkText(text, `${JSON.stringify(name)} in ${what}`);
  return record as Record<string, string>;
}

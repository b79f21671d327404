// A list of items that several workers share.
//
// The library chooses the items, counts the attempts and knows when the batch is over. Its workers run one item at a
// time, so a call with `concurrency` simply has several.

import { type Checked, checkBoolean, checkCount, checkName, checkOptions, checkSignal, invalid } from "./arguments.js";
import { ATTEMPT_OPTIONS, Attempt, type AttemptOptions, type Run } from "./attempt.js";
import { call, onAbort } from "./call.js";
import { callAddon, LeaselockError, LostError, register } from "./errors.js";
import { escape as escapeItem } from "./escape.js";
import { fromJson, type Owner } from "./info.js";
import { type NativeBatch, type NativeEach, type NativeStore, native } from "./native.js";
import { type Target, waitFor } from "./nesting.js";
import { optionsJson } from "./options.js";
import { warnOfReturnedFunction } from "./warnings.js";
import { checkWork } from "./work.js";

/** What identifies one piece of work in a list: a non-empty string or an integer. */
export type Item = string | number | bigint;

/** The options of `Store.each`. */
export interface EachOptions extends AttemptOptions {
  /**
   * Give up on an item after this many attempts across all workers, crashes included. Later calls skip it too.
   * A worker whose attempts fail leaves the last one to others. Without a limit, an item whose work threw is tried
   * by each call whose items succeed, and then waits for a later call.
   */
  maxAttempts?: number | undefined;
  /** Start no more items after this many unsuccessful attempts in one call. It then throws an `ItemsFailedError`. */
  maxFailures?: number | undefined;
}

/** @internal */
export const EACH_OPTIONS = { ...ATTEMPT_OPTIONS, maxFailures: checkCount };

/** The options of one call of `Each.run`. */
export interface BatchOptions {
  /** How many items this call works on concurrently. The default is 1. */
  concurrency?: number | undefined;
  /**
   * With `false`, the call resolves when other calls are running all remaining items, and its report says how many are
   * `open`. At least one call has to wait, or nobody takes over from a worker that dies.
   */
  wait?: boolean | undefined;
  /**
   * After an abort no more items start, and `run.signal` tells those in progress to stop. The call waits for them, and
   * then rejects with the signal's reason. Work that gives up must throw, because an item whose work returns is done.
   */
  signal?: AbortSignal | undefined;
}

/** The outcome of a batch. */
export interface BatchReport<T extends Item = Item> {
  /** The number of distinct items. */
  total: number;
  /** The items that are done, whichever worker or earlier call ran them. */
  done: number;
  /** How many of those this call ran. */
  ranHere: number;
  /** The items that were given up, in the order of the list. */
  failures: ItemFailure<T>[];
  /** The items that other calls were still running. It is 0 unless `wait` is false. */
  open: number;
  /** Set if the call stopped at `maxFailures`. `done` may then be too low, and `failures` has all that failed here. */
  halted?: true;
}

/** The state of a batch, as counted from its records. An item that nobody has started has no record. */
export interface BatchInfo {
  prefix: string;
  firstListLength: number;
  succeeded: number;
  running: { item: string; owner: Owner }[];
  failures: ItemFailure<string>[];
  /** The items whose last attempt was stopped from outside. They are not among the `failures`. */
  interrupted: ItemFailure<string>[];
  /** When the record of an item was last written. */
  changedAt: Date | null;
}

/** An item whose last attempt was unsuccessful. */
export interface ItemFailure<T extends Item = Item> {
  /** The item, as it was in the list. */
  item: T;
  /** Its key, with which `store.once(key).forget` lets it run again. */
  key: string;
  /** The number of unsuccessful attempts, including those of earlier calls. */
  attempts: number;
  /** How the last attempt ended: the name of its error, or "expired" after a crash. */
  reason: string;
  /** The last error that its work threw in this call, if it ran here. */
  error?: unknown;
}

/** Some items of an `Each` were given up. Its `cause` is the first error of their work. */
export class ItemsFailedError extends LeaselockError {
  override readonly code = "ItemsFailed";
  /** What `Each.run` would have returned, with the `failures`. */
  readonly report: BatchReport = { total: 0, done: 0, ranHere: 0, failures: [], open: 0 };
}
register("ItemsFailed", ItemsFailedError);

/** How many failures the message of an `ItemsFailedError` names. Its report has all. */
const NAMED_FAILURES = 10;

/** A list of items that any number of workers share, so that each item succeeds once. Created by `Store.each`. */
export class Each {
  /** The common prefix of the items' keys. A slash and the escaped item follow. */
  readonly prefix: string;
  readonly #store: NativeStore;
  readonly #native: NativeEach;
  readonly #keepsOutput: boolean;

  /** @internal */
  constructor(store: NativeStore, prefix: string, options: Checked<typeof EACH_OPTIONS>) {
    this.prefix = prefix;
    this.#store = store;
    this.#keepsOutput = options.keepOutput ?? false;
    this.#native = callAddon(() => new native.Each(store, prefix, optionsJson(options)));
  }

  /**
   * Calls `work` for the items that nobody else has started, in no guaranteed order. Then it waits for the other
   * workers, and takes over from those that have died. It resolves when every item is done: here, elsewhere or in an
   * earlier call.
   *
   * ```ts
   * await store.each("import/2026-12-29").run(files, (file, { signal }) => load(file, { signal }), { concurrency: 4 });
   * ```
   *
   * Every worker passes the same items, and those with the same string form count once. Each runs by the rules of
   * `Once.run`, so a crash can repeat it, and work that gives up must throw. But its result is not stored. If the work
   * throws, the other items continue.
   *
   * @throws {ItemsFailedError} Some items were given up, or `maxFailures` was reached.
   * @throws {UnavailableError} The store kept failing for too long. Repeat the call to continue.
   * @throws {UnconfirmedError} The store did not confirm an item's success. Repeat the call on the same `Store`.
   * @throws {LeaselockError} With the code "InvalidName" if an item is not valid. Nothing has run then. With "Deadlock"
   * if the call comes from work that holds the key of one of the items.
   */
  async run<T extends Item>(
    items: Iterable<T> & object,
    work: (item: T, run: Run) => unknown,
    options?: BatchOptions,
  ): Promise<BatchReport<T>> {
    checkWork(work, "the work of run()");
    const {
      concurrency = 1,
      wait = true,
      signal,
    } = checkOptions(options, { concurrency: checkCount, wait: checkBoolean, signal: checkSignal }, "run()");
    const byText = checkItems(items);
    const texts = [...byText.keys()];

    const batches = callAddon(() => this.#native.start(texts, concurrency, wait));
    const keys = new Set(texts.map((text) => `${this.prefix}/${escapeItem(text)}`));
    const target: Target = { kind: "key", names: keys, stores: [this.#store] };

    const workOn = (text: string, run: Run) => work(byText.get(text) as T, run);
    const team = new Team(this.#store, target, workOn, signal, this.#keepsOutput);
    const { failures, ...counts } = await team.run(batches);
    const report = {
      ...counts,
      failures: failures.map((failure) => ({ ...failure, item: byText.get(failure.item) as T })),
    };
    if (report.done + report.open < report.total) throw this.#itemsFailed(report);
    return report;
  }

  /**
   * Counts the items that have succeeded, are running or have failed. That takes a read for each key directly below the
   * prefix. It is null if the batch never started.
   */
  async inspect(): Promise<BatchInfo | null> {
    return fromJson(await call(() => this.#native.inspect()));
  }

  #itemsFailed(report: BatchReport): ItemsFailedError {
    const { failures, total } = report;
    const lines = [`${failures.length} of ${total} items of ${JSON.stringify(this.prefix)} have failed:`];
    for (const { item, reason, attempts } of failures.slice(0, NAMED_FAILURES)) {
      lines.push(printable(`  ${JSON.stringify(shorten(String(item)))}: ${reason} (attempts: ${attempts})`));
    }
    if (failures.length > NAMED_FAILURES) lines.push(`  and ${failures.length - NAMED_FAILURES} more, in its report`);
    if (report.halted) lines.push("no further item was started, because of maxFailures");

    const thrown = failures.find((failure) => "error" in failure);
    return Object.assign(new ItemsFailedError(lines.join("\n")), { report }, thrown && { cause: thrown.error });
  }
}

/** Replaces control characters, by which a stored reason could forge a line of a log. */
function printable(text: string): string {
  return text.replace(/\p{Cc}/gu, "\ufffd");
}

/** An item as messages show it. As in the library, one of more than 150 characters keeps its first 80. */
function shorten(item: string): string {
  const characters = [...item];
  return characters.length <= 150 ? item : `${characters.slice(0, 80).join("")}…`;
}

/** Returns the items by the text that identifies them in every process. Of equal items, the first one counts. */
function checkItems<T>(items: Iterable<T>): Map<string, T> {
  // The characters of a string would be its items.
  const isList = typeof items === "object" && items !== null && Symbol.iterator in items;
  if (!isList) invalid("the items of run()", "an array or another iterable", items);

  const byText = new Map<string, T>();
  let index = 0;
  for (const item of items) {
    const what = `the item at index ${index++}`;
    const isItem = typeof item === "string" || typeof item === "bigint" || Number.isSafeInteger(item);
    if (!isItem) invalid(what, "a string or an integer, such as an id that the work looks up", item, "InvalidName");
    if (item === "") throw new LeaselockError(`${what} is empty: leave empty lines out of the list`, "InvalidName");

    const text = checkName(String(item), what);
    if (!byText.has(text)) byText.set(text, item);
  }
  return byText;
}

/** The workers of one call of `Each.run`. */
class Team {
  readonly #store: NativeStore;
  readonly #target: Target;
  readonly #work: (item: string, run: Run) => unknown;
  readonly #signal: AbortSignal | undefined;
  readonly #keepsOutput: boolean;
  /** Aborted by the caller, or by an error of the store. That ends the claims, but only the caller stops the work. */
  readonly #claiming = new AbortController();
  /** What the work of each item has thrown last. */
  readonly #errors = new Map<string, unknown>();
  #hasWarned = false;

  constructor(
    store: NativeStore,
    target: Target,
    work: (item: string, run: Run) => unknown,
    signal: AbortSignal | undefined,
    keepsOutput: boolean,
  ) {
    this.#store = store;
    this.#target = target;
    this.#work = work;
    this.#signal = signal;
    this.#keepsOutput = keepsOutput;
  }

  /** Settles only when no work is running any more. */
  async run(batches: readonly NativeBatch[]): Promise<BatchReport<string>> {
    const signal = this.#signal;
    if (signal?.aborted) throw signal.reason;
    const stopListening = onAbort(signal, () => this.#claiming.abort(signal?.reason));

    const reports: string[] = [];
    const errors: unknown[] = [];
    const runWorker = async (batch: NativeBatch) => {
      try {
        reports.push(await this.#runItems(batch));
      } catch (error) {
        errors.push(error);
        this.#claiming.abort(error);
      }
    };
    await Promise.all(batches.map(runWorker));
    stopListening();

    // An unconfirmed success matters more than an abort that came before it.
    if (errors.length > 0) throw errors.find((error) => error !== signal?.reason) ?? errors[0];
    const merged = callAddon(() => native.mergeReports(reports));
    // Only the merging needs to know which items are open.
    const { openItems, ...report } = fromJson<BatchReport<string> & { openItems?: string[] }>(merged);
    for (const failure of report.failures) {
      if (this.#errors.has(failure.item)) failure.error = this.#errors.get(failure.item);
    }
    return report;
  }

  /** Returns the JSON text of the worker's report. */
  async #runItems(batch: NativeBatch): Promise<string> {
    for (;;) {
      const claim = await waitFor(this.#target, () => batch.claim(), {
        signal: this.#claiming.signal,
        acceptsTimeout: false,
      });
      if (typeof claim === "string") return claim;

      const current = new Attempt(claim.attempt, this.#store, this.#signal);
      try {
        const result = await current.perform((run) => this.#work(claim.item, run), this.#keepsOutput);
        // All items usually share the mistake, and a warning for each of them would flood the log.
        if (typeof result === "function" && !this.#hasWarned) {
          this.#hasWarned = true;
          warnOfReturnedFunction(current.key);
        }
      } catch (error) {
        this.#errors.set(claim.item, error);
        continue;
      }

      try {
        await current.record("null");
      } catch (error) {
        // After a loss, the batch finds out what has become of the item. If the store fails to record successes, going
        // on would pile up work that is repeated.
        if (!(error instanceof LostError)) throw error;
      }
    }
  }
}

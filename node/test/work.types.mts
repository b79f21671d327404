// Type tests for work and its results. This file is compiled against the types in dist/, but never run.
import {
  type BatchReport,
  ItemsFailedError,
  type Leader,
  type LockInfo,
  type Once,
  open,
  type Plain,
  type RepairReport,
  type Run,
  type View,
} from "leaselock";
import { FakeStore } from "leaselock/testing";

/** Asserts that a value has exactly the type `Expected`. Unlike an annotation, this also rejects `any` and `never`. */
declare function exactly<Expected>(): <Actual>(
  value: Actual,
  ...proof: (<T>() => T extends Actual ? 1 : 2) extends <T>() => T extends Expected ? 1 : 2 ? [] : ["another type"]
) => void;

interface Receipt {
  id: string;
  lines: readonly { cents: number; note?: string | undefined }[];
  parent: Receipt | null;
  pair: [number, string];
  extra: Record<string, unknown>;
}
declare function charge(options: { idempotencyKey: string; signal: AbortSignal }): Promise<Receipt>;
declare const either: "paid" | "declined" | undefined;

const store = open("memory:///");
const once = store.once("pay/1", { fingerprint: { cents: 5 }, maxAttempts: undefined });

exactly<Receipt>()(await once.run(({ key, signal }) => charge({ idempotencyKey: key, signal })));
exactly<Receipt>()(await once.run(async ({ key, signal }) => await charge({ idempotencyKey: key, signal })));
exactly<{ attempt: number }>()(await once.run(({ attempt }: Run) => ({ attempt })));
exactly<null>()(await once.run(async () => {}));
exactly<"paid" | "declined" | null>()(await once.run(() => either));
exactly<unknown>()(await once.run(() => new Response().json()));
exactly<LockInfo>()(await once.inspect());

// @ts-expect-error: a date would come back as a string.
await once.run(async () => ({ paid: [{ at: new Date() }] }));
// @ts-expect-error: the same for work that is not async.
await once.run(() => new Date());
// @ts-expect-error: and for a decimal, an id or a Temporal type.
await once.run(returning<{ price: { toJSON(): string } }>());
// @ts-expect-error: a response is not data.
await once.run(({ signal }) => fetch("http://localhost", { signal }));
// @ts-expect-error: nor is one that the work has made.
await once.run(() => Response.json({ paid: true }));
// @ts-expect-error: an instance would come back without its methods.
await once.run(async () => ({ link: new URL("http://localhost") }));
class Secretive {
  readonly #cents = 5;
  get cents() {
    return this.#cents;
  }
}
// @ts-expect-error: or without its private fields.
await once.run(async () => [new Secretive()]);
// @ts-expect-error: JSON has no maps.
await once.run(async () => new Map<string, number>());
// @ts-expect-error: nor bigints.
await once.run(async () => 1n);
// @ts-expect-error: the work has not awaited these.
await once.run(() => [Promise.resolve(1)]);

const dated = store.once("a", { encode: (date: Date) => date.toISOString(), decode: (text) => new Date(text) });
exactly<Date>()(await dated.run(async () => new Date()));
// @ts-expect-error: the work must return what `encode` takes.
await dated.run(() => 5);
// @ts-expect-error: `encode` needs `decode`.
store.once("a", { encode: (date: Date) => date.toISOString() });
// @ts-expect-error: `encode` must return plain data.
store.once("a", { encode: (date: Date) => ({ date }), decode: ({ date }: { date: Date }) => date });

const daily = store.oncePer("a", "@daily", { timezone: "UTC" });
// The result can always be `undefined`, because even a string may be too long to store.
exactly<string | undefined>()(await daily.run(({ period }) => period.start.toJSON()));
exactly<Date | undefined>()(await daily.run(async () => new Date()));
exactly<Secretive | undefined>()(await daily.run(() => new Secretive()));
exactly<null | undefined>()(await daily.run(async () => {}));
const coded = store.oncePer("a", "10m", { encode: (date: Date) => date.getTime(), decode: (ms) => new Date(ms) });
exactly<Date | undefined>()(await coded.run(({ period }) => period.start));
// @ts-expect-error: a `Once` promises a result to every caller.
export const anyKey: Once = daily;
// @ts-expect-error: work without a schedule has no period.
await once.run(({ period }) => period.start.toJSON());
await daily.run(({ cursor, setCursor }) => {
  exactly<string | null>()(cursor);
  setCursor(cursor);
  setCursor(["100"].at(-1));
  // @ts-expect-error: a cursor is text.
  setCursor(100);
});
// @ts-expect-error: work without a schedule has no cursor.
await once.run(({ cursor }) => cursor);
exactly<number | undefined>()((await daily.forget({ force: true })).token);
// @ts-expect-error: a success lasts for its period.
store.oncePer("a", "@daily", { retentionMs: 5 });

exactly<BatchReport<number>>()(await store.each("job").run(new Set([1, 2]), exactly<number>));
// @ts-expect-error: an object does not identify its work.
await store.each("job").run([{ id: 1 }], () => {});
// @ts-expect-error: its characters would be the items.
await store.each("job").run("abc", () => {});
export const failedKeys = (error: unknown) => error instanceof ItemsFailedError && error.report.failures[0]?.key;

exactly<number>()(await store.election("cron").lead(async ({ fence }) => fence().token));
for await (const leader of store.election("cron").observe()) exactly<Leader | null>()(leader);

await using fake = new FakeStore({ skipWaits: false });
await using busy = await fake.makeBusy("a");
exactly<Buffer | null>()((await busy.fence({ objects: fake.store.objects() }).claim("a")).data);

type Json = string | number | boolean | null | Json[] | { [key: string]: Json };
type FrozenJson = string | number | boolean | null | readonly FrozenJson[] | { readonly [key in string]?: FrozenJson };
type Receipts = Receipt | Receipts[];
type Expression = Receipt | [operator: string, left: Expression, right: Expression];
type Dates = Date | Dates[];
declare function returning<T>(): () => Promise<T>;

exactly<Json>()(await once.run(async (): Promise<Json> => 1));
exactly<FrozenJson>()(await once.run(returning<FrozenJson>()));
exactly<{ receipt: Receipt; answer: Json }>()(await once.run(returning<{ receipt: Receipt; answer: Json }>()));
exactly<Receipts>()(await once.run(returning<Receipts>()));
exactly<Expression>()(await once.run(returning<Expression>()));
exactly<{ paid: boolean; by: string }>()(await once.run(async () => ({ paid: true, by: "card" })));
store.once("a", { encode: (date: Date): Json => date.getTime(), decode: (ms) => new Date(Number(ms)) });
// @ts-expect-error: a type that contains itself can contain a date too.
await once.run(returning<Dates>());
// @ts-expect-error: and so can one beside JSON.
await once.run(returning<{ answer: Json; pair: [Receipt, Date] }>());

export const forJson = <T extends Json>(work: (run: Run) => Promise<T>): Promise<T> => once.run(work);
export const inEnvelope = <T extends Json>(work: () => Promise<T>): Promise<{ data: T }> =>
  once.run(async () => ({ data: await work() }));
export const withCodec = <T, Stored extends Json>(encode: (result: T) => Stored, decode: (stored: Stored) => T) =>
  store.once("a", { encode, decode });
export const forPlainJson = <T extends Json>(work: () => Promise<Plain<T>>) => once.run(work);
export const daylong = <T extends Json>(work: () => Promise<T>): Promise<T | undefined> => daily.run(work);
const forPlain = <T,>(work: () => Promise<T & Plain<T>>) => once.run<T>(work);
export const unchecked = <T,>(work: () => Promise<T>) => once.run<unknown>(work) as Promise<T>;
exactly<string>()(await forJson(returning<string>()));
exactly<Receipt>()(await forPlain(returning<Receipt>()));
// @ts-expect-error: the wrapper refuses what `run` does.
await forPlain(async () => new Date());
// @ts-expect-error: this `T` could be a date.
export const forAnything = <T,>(work: () => Promise<T>) => once.run(work);
// @ts-expect-error: the work gets a `Run`.
await once.run((order: number) => order);

const view: View = await store.show("night");
exactly<View[] | null | undefined>()(view.steps);
exactly<string | undefined>()(view.failures?.[0]?.key);
exactly<string | undefined>()(view.history?.[0]?.cursor);
const repair: RepairReport = await store.forget(["load"], { maxKeys: 1, cursor: "100", dryRun: undefined });
exactly<Record<string, string | null>>()(repair.cursors);
// @ts-expect-error: a repair needs a limit.
await store.forget(["load"], { clearCursor: true });
// @ts-expect-error: the names are an array.
await store.forget("load", { maxKeys: 1 });

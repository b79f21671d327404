// What the library reports about locks, in the form that JavaScript expects.

/** Who holds a lock or waits for it. */
export interface Owner {
  /** The `owner` option, by default the user and the program. */
  label: string;
  host: string;
  pid: number | null;
  /** The `note` option. */
  note: string | null;
}

/** One holder of a lock. */
export interface HolderInfo {
  /** The id of the acquisition. */
  id: string;
  /** The fencing token. */
  token: number;
  mode: "exclusive" | "shared";
  permits: number;
  /** The id of the ticket with which the holder waited, if that is still renewed in place of the lease. */
  ticket: string | null;
  ttlMs: number;
  renewals: number;
  acquiredAt: Date;
  renewedAt: Date;
  expiresAt: Date;
  /** True if the holder is running the work of a key. Any other holder of a key has it as a plain lock. */
  run?: boolean;
  /** Whether the holder renews the lease in the background. */
  renewing: boolean;
  /** Whether an operator has broken the lease. */
  broken: boolean;
  remainingMs: number | null;
  owner: Owner;
}

/** A hold that has ended. */
export interface PastHolder {
  id: string;
  token: number;
  owner: Owner;
  from: Date;
  to: Date;
  /** True if this is about the work of a key. Any other hold of a key is neither an attempt nor a success. */
  run?: boolean;
  /** After "expired", "broken", "failed" and "interrupted", the work may be half done. */
  ended:
    | "released"
    | "expired"
    | "broken"
    | "finished"
    | "failed"
    | "interrupted"
    | "forgotten"
    | "reset"
    | "abandoned"
    | (string & {});
  /** The operator who ended it. */
  by: string | null;
  reason: string | null;
}

/** The record of a lock or of a key, at the time of a read. It is only a snapshot, and may already be stale. */
export interface LockInfo {
  /** The lock's name, or the work's key. */
  name: string;
  /** What the name is used for. It is null without a readable record. An election is a "lock". */
  kind: "lock" | "rwlock" | "semaphore" | "once" | null;
  /**
   * "absent" if the name was never used, and "expired" if anybody may take it over. Only keys can be "done" or "failed".
   * A record that is "unreadable" counts as held.
   */
  state: "absent" | "free" | "held" | "expired" | "done" | "failed" | "unreadable";
  /** The highest fencing token ever issued. */
  token: number | null;
  /** Who holds it now. */
  holders: HolderInfo[];
  /** The number of permits of a semaphore. */
  limit?: number;
  /** The queue, in its order. A process usually appears once, and a waiter that only polls does not appear. */
  waiters: WaiterInfo[];
  /** The last payload that a holder set, or null. */
  payload: unknown;
  /** The success of work that runs once. */
  done?: Completed;
  /** For work that runs once, the number of unsuccessful attempts since its last success, if any. */
  attempts?: number;
  /** For work with a schedule, the latest period in which it was called. The state and the result are of that period. */
  period?: PeriodInfo;
  /** Up to 16 past holds, oldest first. They include the last failure and the last success. */
  history: PastHolder[];
  /** The time of the last write, by the store's clock. */
  lastModified: Date | null;
  /** Why the record is unreadable. */
  problem: string | null;
}

/** A waiter in the queue of a lock. */
export interface WaiterInfo {
  /** The id of its place in the queue. */
  id: string;
  /** "shared" for a reader, or for permits of a semaphore. */
  mode: "exclusive" | "shared";
  /** How many permits of a semaphore it wants, and otherwise 1. */
  permits: number;
  /** The start of its wait, by its own clock. */
  since: Date;
  /** Who it is. */
  owner: Owner;
}

/** The success of work that runs once. */
export interface Completed {
  /** The result as it is stored, without `decode`. */
  result: unknown;
  /** Why the result could not be stored. `result` is null then. */
  resultMissing?: string;
  /** The SHA-256 digest of the `fingerprint` option, in hexadecimal. */
  fingerprint?: string;
  /** The time of the success, by the clock of the process that did the work. */
  at: Date;
  /** The fencing token of the attempt. */
  token: number;
  /** How long the success counts. It is null if that is forever. */
  retentionMs: number | null;
  /** Who did the work. */
  owner: Owner;
}

/** A period of work with a schedule. */
export interface PeriodInfo {
  /** The firing time with which the period begins. */
  start: Date;
  /** The next firing time. */
  end: Date;
  /** The schedule, followed by its time zone unless that is UTC. */
  schedule: string;
  /** How many consecutive periods just before this one had no success. */
  missed: number;
}

/** The records of a lock on a quorum. */
export interface QuorumInfo {
  /** The lock's name. */
  name: string;
  /** What a majority agrees on. It is null during an acquisition or a release, and may be after a crash. */
  state: "free" | "held" | null;
  /** Who holds the lock on a majority of the stores. */
  holder: HolderInfo | null;
  /** The highest fencing token that any store shows. */
  token: number | null;
  /** Each store, in the order of the quorum's constructor. */
  members: QuorumMember[];
}

/** The record of a lock on one store of a quorum. */
export interface QuorumMember {
  /** The store's URL, without credentials and options. */
  url: string;
  /** The record, or null if it could not be read. */
  lock: LockInfo | null;
  /** Why it could not be read. */
  problem: string | null;
}

/** These fields are the user's own data. */
const VERBATIM = new Set(["payload", "result"]);
const TIME = /^(at|since|from|to|start|end|last_modified)$|_at$/;

/** @internal Gives the library's JSON keys in camel case, and times as `Date`. */
export function fromJson<T>(json: string): T {
  return fromReport(JSON.parse(json)) as T;
}

/** @internal As `fromJson`, for a report that has been parsed. */
export function fromReport(report: unknown): unknown {
  if (Array.isArray(report)) return report.map(fromReport);
  if (typeof report !== "object" || report === null) return report;

  const converted: Record<string, unknown> = {};
  for (const [key, value] of Object.entries(report)) {
    const name = key.replace(/_(.)/g, (_, letter: string) => letter.toUpperCase());
    if (VERBATIM.has(key)) converted[name] = value;
    else if (typeof value === "string" && TIME.test(key)) converted[name] = new Date(value);
    else converted[name] = fromReport(value);
  }
  return converted;
}

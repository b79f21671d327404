// What the library reports about locks, in the form that JavaScript expects.

/** Who holds a lock or waits for it. */
export interface Owner {
  /** The option `owner`, by default the user and the program. */
  label: string;
  host: string;
  pid: number | null;
  /** The option `note`. */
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
  /** The session that renews this lease, if there is one. */
  session: string | null;
  ttlMs: number;
  renewals: number;
  acquiredAt: Date;
  renewedAt: Date;
  expiresAt: Date;
  /** Whether the holder renews the lease in the background. */
  renewing: boolean;
  /** Whether an operator has broken the lease. */
  broken: boolean;
  remainingMs: number | null;
  identity: string | null;
  owner: Owner;
}

/** A hold that has ended. */
export interface PastHolder {
  id: string;
  token: number;
  owner: Owner;
  from: Date;
  to: Date;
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

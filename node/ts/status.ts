// What `Store.status` takes and returns.

import { checkDuration } from "./arguments.js";
import type { HolderInfo, LockInfo, PastHolder } from "./info.js";

/** When a job counts as late. */
export interface StatusOptions {
  /** How long after its scheduled time a job may start or end: by default an hour, or half a period if that is less. */
  graceMs?: number | undefined;
  /** How old the last success of a named job may be. Only that age then decides. A job without a schedule needs this. */
  succeededWithinMs?: number | undefined;
}

/** @internal */
export const STATUS_OPTIONS = { graceMs: checkDuration, succeededWithinMs: checkDuration };

/** The verdicts on some jobs. */
export interface Overview {
  /** Whether there are jobs, and none needs attention. */
  ok: boolean;
  /** The verdict on each job. Those that need attention come first. */
  jobs: Verdict[];
}

/** The health of one job. */
export interface Verdict {
  /** The name of the lock or key. */
  name: string;
  /** Whether it needs no attention. */
  ok: boolean;
  /** As in the table of `leaselock status`. */
  health: "ok" | "running" | "paused" | "late" | "failing" | "overdue" | "absent" | "unreadable";
  /** A human-readable reason, such as "TypeError on web-3". */
  why: string | null;
  /** The stored output of its failure, if it has not succeeded since. */
  output: string | null;
  /** The kind of its record. */
  kind: LockInfo["kind"];
  /** The state of its record. */
  state: LockInfo["state"];
  /** Its schedule. */
  schedule: string | null;
  /** Up to eight of its latest periods, oldest first. */
  periods: { start: Date; outcome: "succeeded" | "failed" | "running" | "missed" }[];
  /** How old its last success may become. */
  withinMs: number;
  /** The end of its last success, by the store's clock or that of its host, whichever is earlier. */
  succeededAt: Date | null;
  /** The time since the last success. */
  ageMs: number | null;
  /** The last success. */
  lastSuccess: PastHolder | null;
  /** The last hold that went wrong, before or after the last success. */
  lastFailure: PastHolder | null;
  /** Up to 16 past holds, oldest first. */
  history: PastHolder[];
  /** Who is running it, or has paused it. */
  holders: HolderInfo[];
  /** A sentence about the host of the last success, if its clock was wrong or the record was copied. */
  warning: string | null;
}

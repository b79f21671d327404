// The option and result types of `Store.status`.

import { checkDuration } from "./arguments.js";
import type { HolderInfo, LockInfo, PastHolder } from "./info.js";

/** Options that determine when a job counts as late. */
export interface StatusOptions {
  /**
   * How long after its scheduled time a job may start or end. Defaults to an hour or half a period, whichever is
   * shorter.
   */
  graceMs?: number | undefined;
  /**
   * The maximum age of a named job's last success. If set, only that age determines the verdict. Required for a job
   * without a schedule.
   */
  succeededWithinMs?: number | undefined;
}

/** @internal */
export const STATUS_OPTIONS = { graceMs: checkDuration, succeededWithinMs: checkDuration };

/** The health of a set of jobs. */
export interface Overview {
  /** True if there's at least one job, and none needs attention. */
  ok: boolean;
  /** The verdict for each job. Jobs that need attention come first. */
  jobs: Verdict[];
}

/** The health of one job. */
export interface Verdict {
  /** The name of the lock or key. */
  name: string;
  /** True if the job needs no attention. */
  ok: boolean;
  /** The job's health, as shown in the `leaselock status` table. */
  health: "ok" | "running" | "paused" | "late" | "failing" | "overdue" | "absent" | "unreadable";
  /** A human-readable reason, such as "TypeError on web-3". */
  why: string | null;
  /** The stored output of the job's failure, unless it has succeeded since. */
  output: string | null;
  /** The kind of the job's record. */
  kind: LockInfo["kind"];
  /** The state of the job's record. */
  state: LockInfo["state"];
  /** The job's schedule. */
  schedule: string | null;
  /** The most recent periods, up to eight, oldest first. */
  periods: { start: Date; outcome: "succeeded" | "failed" | "running" | "missed" }[];
  /** The maximum allowed age of the last success. */
  withinMs: number;
  /** When the last success ended, by the store's clock or the job's host's clock, whichever is earlier. */
  succeededAt: Date | null;
  /** The time since the last success. */
  ageMs: number | null;
  /** The last success. */
  lastSuccess: PastHolder | null;
  /** The last unsuccessful hold, whether before or after the last success. */
  lastFailure: PastHolder | null;
  /** Up to 16 past holds, oldest first. */
  history: PastHolder[];
  /** Who is running the job, or has paused it. */
  holders: HolderInfo[];
  /** A message about the host that last succeeded, if its clock was wrong or the record was copied. */
  warning: string | null;
}

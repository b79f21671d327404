// The option and result types of `Store.status`.

import { checkDuration, checkName, checkRecord, invalid } from "./arguments.js";
import type { HolderInfo, LockInfo, PastHolder } from "./info.js";

/** Options that determine when a job counts as late, and which locks to check. */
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
  /**
   * Locks to check, each with its longest acceptable hold. With this option or `hasLeader`, only the jobs that you name
   * are checked. The name "" matches all jobs.
   */
  heldAtMostMs?: Readonly<Record<string, number>> | undefined;
  /** Elections that must have a leader. An election briefly has none whenever its leader changes. */
  hasLeader?: readonly string[] | undefined;
}

/** @internal */
export const STATUS_OPTIONS = {
  graceMs: checkDuration,
  succeededWithinMs: checkDuration,
  heldAtMostMs: checkLimits,
  hasLeader: checkElections,
};

function checkLimits(value: unknown, what: string): [string, number][] {
  return Object.entries(checkRecord(value, what)).map(([lock, limit]) => [
    checkName(lock, `each name in ${what}`),
    checkDuration(limit, `each limit in ${what}`),
  ]);
}

function checkElections(value: unknown, what: string): string[] {
  if (!Array.isArray(value)) invalid(what, "an array", value);
  return Array.from(value, (name) => checkName(name, `each name in ${what}`));
}

/** The health of a set of jobs and locks. */
export interface Overview {
  /** True if no job or lock needs attention, and a call that checks jobs found at least one. */
  ok: boolean;
  /** The verdict for each job. Jobs that need attention come first. */
  jobs: Verdict[];
  /** The verdict for each lock in `heldAtMostMs` and `hasLeader`. Locks that need attention come first. */
  locks: LockVerdict[];
}

/** The health of one lock or election. */
export interface LockVerdict {
  /** The name of the lock or election. */
  name: string;
  /** True if the health is "free" or "held". */
  ok: boolean;
  /** The lock's health, as shown in the `leaselock status` table. */
  health: "free" | "held" | "overdue" | "leaderless" | "absent" | "unreadable";
  /** A human-readable reason. */
  why: string | null;
  /** The state of the lock's record. */
  state: LockInfo["state"];
  /** The age of the longest hold. */
  heldMs: number | null;
  /** The longest acceptable hold, or null for an election. */
  heldAtMostMs: number | null;
  /** The live holders, longest hold first. */
  holders: HolderInfo[];
}

/** A lock that a job is waiting for. */
export interface Wait {
  /** The name of the lock or key. */
  name: string;
  /** When the job reported the wait. */
  since: Date;
  /** A human-readable description of the holders. */
  why: string;
  /** The age of the longest hold. */
  heldMs: number;
  /** The live holders, longest hold first. */
  holders: HolderInfo[];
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
  /** The earliest firing that still needs a run, not counting a run in progress. */
  nextDueAt: Date | null;
  /** The locks that the job's nested `leaselock` commands are waiting for. */
  waitingFor: Wait[];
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

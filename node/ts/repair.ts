// The option and result types of `Store.show` and `Store.forget`.

import { checkBoolean, checkOptions, checkText, invalid } from "./arguments.js";
import type { BatchInfo } from "./each.js";
import { LeaselockError } from "./errors.js";
import type { LockInfo } from "./info.js";
import type { ForgetOptions } from "./options.js";

/**
 * The result of `Store.show`.
 *
 * A lock or key has the fields of `LockInfo`, and a batch those of `BatchInfo`. A name that's used for both has both.
 * A folder has a `prefix` and `steps`.
 */
export interface View extends Partial<LockInfo>, Partial<BatchInfo> {
  /** What `keepOutput` stored for the last failure of the lock or key. */
  output?: string;
  /** What `keepOutput` stored for up to three of the batch's failed items, by key. */
  itemOutputs?: Record<string, string>;
  /** The folder's keys and batches, in the order in which they began. Null if there are more than 100. */
  steps?: View[] | null;
}

/** Options for `Store.forget`. */
export interface RepairOptions extends Pick<ForgetOptions, "reason" | "by"> {
  /**
   * In case a name is wrong, the call changes nothing if it finds more than `maxKeys`. A job counts as one. The limit
   * applies to a dry run too.
   */
  maxKeys: number;
  /**
   * The cursor that the next run of the first name receives.
   *
   * That name must be a scheduled job, and no other may be a job with a cursor. A job that has never run must be the
   * only name. The text must not be empty, or a word for a missing value (see `ScheduledRun.setCursor`). Text without a
   * line ending gets that of the cursor that it replaces.
   */
  cursor?: string | undefined;
  /** Like `cursor`, but the job's next run receives no cursor. */
  clearCursor?: boolean | undefined;
  /** Whether to only return what would be forgotten. */
  dryRun?: boolean | undefined;
}

/** What `Store.forget` forgot. */
export interface RepairReport {
  /** The keys, sorted. */
  keys: string[];
  /** For each job that has or had a cursor, what its next run receives. */
  cursors: Record<string, string | null>;
}

const REPAIR_OPTIONS = {
  maxKeys: checkKeyLimit,
  cursor: checkText,
  clearCursor: checkBoolean,
  dryRun: checkBoolean,
  reason: checkText,
  by: checkText,
};

/** @internal Validates the options of `Store.forget`, and serialises them as JSON for src/store.rs. */
export function repairOptionsJson(options: unknown): string {
  const checked = checkOptions(options, REPAIR_OPTIONS, "forget()");
  if (checked.maxKeys === undefined) {
    throw new LeaselockError("forget() needs { maxKeys: number }, in case a name is wrong", "InvalidOptions");
  }
  if (checked.cursor !== undefined && checked.clearCursor) {
    throw new LeaselockError("forget() takes either cursor or clearCursor, not both", "InvalidOptions");
  }
  return JSON.stringify(checked);
}

/** Unlike `checkCount`, allows 0, which a dry run may have counted. */
function checkKeyLimit(value: unknown, what: string): number {
  const isLimit = typeof value === "number" && Number.isSafeInteger(value) && value >= 0;
  return isLimit ? value : invalid(what, "an integer, 0 or more", value);
}

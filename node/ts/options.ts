// The options that all primitives share.

import {
  type Checked,
  checkBoolean,
  checkDuration,
  checkJson,
  checkSignal,
  checkText,
  checkTimeout,
  checkToken,
} from "./arguments.js";

/**
 * A lock is held as a lease, which expires unless it is renewed, so that a crash cannot leave it busy forever.
 *
 * If an option cannot work for a kind of lock, such as `payload` for a reader, the acquisition rejects with the code
 * "InvalidOptions" and says why.
 */
export interface LeaseOptions {
  /**
   * How long the lease lasts without a renewal: 1 s to 24 h, and 30 s by default. If the holder crashes, others wait
   * about this long. Renewals run on their own thread, so a blocked event loop does not lose the lease.
   */
  ttlMs?: number | undefined;
  /** How often the lease is renewed. The default is a third of `ttlMs`. */
  renewEveryMs?: number | undefined;
  /** With false, nothing renews the lease in the background, and you must call `guard.renew()` in time. */
  autoRenew?: boolean | undefined;
  /** The maximum hold time. The lease is lost after that, so that work which hangs does not block others forever. */
  maxHoldMs?: number | undefined;
  /** Who holds the lock, for people who look at it: at most 128 bytes. The default is the user and the script. */
  owner?: string | undefined;
  /** Why the lock is held: at most 1,024 bytes. */
  note?: string | undefined;
  /** A JSON value that others can read with `inspect()`. */
  payload?: unknown;
  /**
   * Join the lock's queue immediately, so that waiters are served in FIFO order. By default a waiter first only
   * polls, and joins when it notices others or has waited for half of `ttlMs`.
   */
  fair?: boolean | undefined;
  /**
   * By default a waiter takes an expired lease immediately, if the store's clock and its own agree on that. With false it
   * trusts neither, and first watches the lease for a whole TTL.
   */
  storeClock?: boolean | undefined;
  /** Whether a release passes the lock straight to a waiter on the same `Store`, without a request. Default: true. */
  localHandoff?: boolean | undefined;
}

/** The options of every kind of lock. */
export interface LockOptions extends LeaseOptions {
  /** The timeout for calls that do not pass their own. By default they wait forever. */
  timeoutMs?: number | undefined;
}

/** The options of one call that waits. */
export interface CallOptions {
  /** How long to wait before a `BusyError`. 0 tries once, and Infinity waits forever. It does not limit the work. */
  timeoutMs?: number | undefined;
  /**
   * An abort ends the wait, and the call rejects with the signal's reason. Once the lock is held, it aborts
   * `guard.signal` instead. It never releases the lock, because the work may still be running.
   */
  signal?: AbortSignal | undefined;
}

/** The options of `forget`. */
export interface ForgetOptions {
  /**
   * The fencing token of the success, or of the last failure, as `inspect()` shows it. If the work has run again since,
   * nothing is erased.
   */
  expect?: number | undefined;
  /** Erase whatever is recorded. `expect` still applies if you pass both. */
  force?: boolean | undefined;
  /** Why you do this, for the history: at most 1,024 bytes. */
  reason?: string | undefined;
  /** Who you are, for the history: at most 1,024 bytes. The default is this process and its host. */
  by?: string | undefined;
}

/** @internal */
export const FORGET_OPTIONS = { expect: checkToken, force: checkBoolean, reason: checkText, by: checkText };

/** @internal */
export const LEASE_OPTIONS = {
  ttlMs: checkDuration,
  renewEveryMs: checkDuration,
  autoRenew: checkBoolean,
  maxHoldMs: checkDuration,
  owner: checkText,
  note: checkText,
  payload: checkJson,
  fair: checkBoolean,
  storeClock: checkBoolean,
  localHandoff: checkBoolean,
};

/** @internal */
export const LOCK_OPTIONS = { ...LEASE_OPTIONS, timeoutMs: checkTimeout };

/** @internal */
export const CALL_OPTIONS = { timeoutMs: checkTimeout, signal: checkSignal };

/** @internal The JSON text of checked options, for src/options.rs. */
export function optionsJson(options: Checked<typeof LEASE_OPTIONS>): string {
  return JSON.stringify({ ...options, owner: options.owner ?? defaultOwner() });
}

const MAX_OWNER_BYTES = 128;
let knownOwner: string | undefined;

/** Such as `ana:report.js`. The script's arguments stay out of the store, because they may contain secrets. */
function defaultOwner(): string {
  if (knownOwner === undefined) {
    const user = process.env.USER || process.env.LOGNAME || process.env.USERNAME;
    // With `node -e` there is no script, and this would be the first argument.
    const isEvaluated = process.execArgv.some((option) => /^(-e|-p|-pe|--eval|--print)(=|$)/.test(option));
    const script = (!isEvaluated && process.argv[1]?.split(/[/\\]/).pop()) || "node";

    const letters = [...(user ? `${user}:${script}` : script).toWellFormed()];
    while (Buffer.byteLength(letters.join("")) > MAX_OWNER_BYTES) letters.pop();
    knownOwner = letters.join("");
  }
  return knownOwner;
}

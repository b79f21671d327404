// Guards: what a program has in its hands while it holds a lock.

import { checkJson, checkText } from "./arguments.js";
import { callAddon, LeaselockError } from "./errors.js";
import { Fence, type FenceOptions } from "./fence.js";
import { fromJson, type PastHolder } from "./info.js";
import type { Lease } from "./lease.js";

/**
 * A lock that is held. Its functions also work when they are destructured, as in `({ token, signal, check }) => …`.
 *
 * The lease is renewed in the background. If that fails, the guard reports the loss before another process can take
 * over. But it cannot stop a process that was paused between a check and its next write. For that, send the fencing
 * `token` with each write and let the receiver refuse smaller ones, or write through a fence.
 */
export interface Guard {
  /** The lock's name. For `lockAll`, the names with commas between them. */
  readonly name: string;
  /** The fencing token, which is larger than that of every earlier holder. For `lockAll`, use `tokens`: this throws. */
  readonly token: number;
  /** The fencing token of each lock, by its name. */
  readonly tokens: Readonly<Record<string, number>>;
  /** Whether the lock is held now, by the clock and without a request. Once it is false, it stays false. */
  readonly isHeld: boolean;
  /** Whether the lock is held, but half of its TTL has passed without a renewal. New work should then wait. */
  readonly isAtRisk: boolean;
  /** For how long the lock is certainly held without another renewal. It is 0 if the lock is not held. */
  readonly remainingMs: number;
  /**
   * The hold before this one. Unless it has `ended` as "released", check whether its work is half done. It is null for
   * the first holder, and after a hand-off within this process.
   *
   * It describes only one hold, so a reader or the holder of another permit can hide a failure. If you have to know, take
   * a plain lock inside this one, and read its guard's `previous`.
   */
  readonly previous: PastHolder | null;
  /**
   * Aborts with a `LostError` when the lease is lost or released, and with the reason of the caller's signal when that
   * aborts. Pass it to whatever waits or reads, but not to a write, which could then still land after the release.
   *
   * Its `aborted` and `throwIfAborted` read the clock, so they are right even after the process was frozen. Signals that
   * are derived from it are not, nor is `fetch` in Bun and Deno. So call `check()` before a step that must not happen
   * twice.
   */
  readonly signal: AbortSignal;
  /** Throws the reason of `signal` if the work has to stop. It reads the clock, and sends no request. */
  readonly check: () => void;
  /**
   * Asks the store whether the lock is still held, which proves that all earlier writes were made under it. Rejects with
   * a `LostError` if it is not. After any other error, that is unknown.
   */
  readonly confirm: () => Promise<void>;
  /** Renews the lease now, for `autoRenew: false`. Rejects with a `LostError` if it is too late. */
  readonly renew: () => Promise<void>;
  /** Stores a JSON value that others can read with `inspect()`. This also renews the lease, and fails as `renew` does. */
  readonly setPayload: (payload: unknown) => Promise<void>;
  /** Returns a `Fence`, through which you write objects so that no former holder can overwrite them. */
  readonly fence: (options?: FenceOptions) => Fence;
}

/**
 * A guard that you must release, with `release()` or `await using`. Otherwise the lock stays held until the thread ends.
 *
 * In a block with `await using`, write `return await work()`. Without that `await`, the lock is released while the work
 * is still running.
 */
export interface OwnedGuard extends Guard, AsyncDisposable {
  /**
   * Releases the lock. The guard is invalid immediately, and a second call has the outcome of the first.
   *
   * Rejects with a `LostError` if the lease had been lost, so that the work may have overlapped with another holder's.
   * If the store refuses or does not respond, it resolves by the time the lease expires.
   */
  readonly release: () => Promise<void>;
  /**
   * Makes the release record "failed" with this reason, in the history and in the next holder's `previous`. `Lock.run`
   * does so when its work throws, but `await using` cannot see an exception.
   */
  readonly markFailed: (reason: string) => void;
  /** Like `markFailed`, for work that was stopped before it finished. The release records "interrupted". */
  readonly markInterrupted: (reason: string) => void;
  /**
   * Gives up this guard without releasing the lock, so that another process can continue with `Lock.resume` or
   * `Lock.releaseDetached`. Nothing renews the lease in the meantime. Afterwards `release()` and the end of an
   * `await using` block leave the lock alone.
   *
   * Rejects with a `LostError` if the lease has ended. Unless the guard comes from `store.lock` with `autoRenew: false`,
   * it rejects with the code "InvalidOptions", and you still hold the lock.
   */
  readonly detach: () => Promise<DetachedLease>;
}

/** A lease that no process holds or renews. `OwnedGuard.detach` returns it. */
export interface DetachedLease {
  /** The lock's name. */
  name: string;
  /** The id to pass to `Lock.resume` or `Lock.releaseDetached`. */
  holder: string;
  /** The fencing token, which stays the same when the lease is resumed. */
  token: number;
  /** How long the lease lasts after each renewal. */
  ttlMs: number;
  /** When the lease ends, by this host's clock. */
  expiresAt: Date;
}

/** @internal Add further members with `Object.assign`, because a spread would freeze the values of the getters. */
export function guardOf(lease: Lease): Guard {
  const { native } = lease;
  const tokens = native.tokens();
  let previous: PastHolder | null | undefined;

  const guard: Guard = {
    name: lease.name,
    token: tokens[0]?.token ?? 0,
    tokens: Object.freeze(Object.fromEntries(tokens.map(({ name, token }) => [name, token]))),
    get isHeld() {
      return lease.isHeld;
    },
    get isAtRisk() {
      return lease.isHeld && native.isAtRisk();
    },
    get remainingMs() {
      return lease.isHeld ? native.remainingMs() : 0;
    },
    get previous() {
      previous ??= fromJson<PastHolder | null>(callAddon(() => native.previous()));
      return previous;
    },
    get signal() {
      return lease.signal;
    },
    check: () => lease.check(),
    confirm: () => lease.request(() => native.confirm()),
    renew: () => lease.request(() => native.renew()),
    setPayload: (payload) => lease.request(() => native.setPayload(checkJson(payload, "the payload"))),
    fence: (options) => new Fence(lease, options),
  };

  // The token of one lock would be no protection for the data of another.
  if (tokens.length !== 1) Object.defineProperty(guard, "token", { get: refuseToken, enumerable: false });
  return guard;
}

function refuseToken(): never {
  throw new LeaselockError("each lock of lockAll() has its own token: use guard.tokens[name]", "InvalidOptions");
}

/** @internal */
export function ownedGuardOf(lease: Lease, canDetach: boolean): OwnedGuard {
  return Object.assign(guardOf(lease), {
    release: () => lease.release(),
    markFailed: (reason: string) => lease.native.markFailed(checkText(reason, "the reason")),
    markInterrupted: (reason: string) => lease.native.markInterrupted(checkText(reason, "the reason")),
    detach: async () => (canDetach ? fromJson<DetachedLease>(await lease.detach()) : refuseDetach()),
    [Symbol.asyncDispose]: () => lease.dispose(),
  });
}

/** The library would refuse too, but would release a lock that the program believes it still holds. */
function refuseDetach(): never {
  const message = "only a plain lock without renewal can be detached: use store.lock(name, { autoRenew: false })";
  throw new LeaselockError(message, "InvalidOptions");
}

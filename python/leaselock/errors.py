"""The exceptions that leaselock raises.

All derive from `LeaselockError`. Many also derive from a built-in
exception, so that `except TimeoutError` catches `Timeout`, for example.
"""

from __future__ import annotations

from . import _public_names

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from ._types import BatchReport


class LeaselockError(Exception):
    """The base class of all leaselock errors."""

    #: Whether the work of a `Once` had returned in this call before the error. It is then safe to use `result`.
    has_result: bool = False
    #: What that work returned, such as the receipt of a payment.
    result: object = None


class Timeout(LeaselockError, TimeoutError):
    """The lock stayed busy until the timeout, or until the end of the period.

    The `holder` attribute says who had the lock, as a dict like those in
    `Lock.inspect()["holders"]`. If there were several holders, it describes the
    holder that acquired the lock first.

    `holder` is None if nobody held the lock but other waiters were ahead of
    you.
    """

    holder: dict[str, Any] | None = None


class Lost(LeaselockError):
    """You no longer hold the lock, because its lease has ended.

    The `reason` attribute says why, as a string that your code can compare.
    These are the most common ones, and docs/reference/errors.md lists the
    others:

    - "expired": the lease was not renewed in time, for example because the
      process was frozen.
    - "unreachable": the store did not respond to a renewal in time.
    - "taken_over": another process took over the lock.
    - "broken": somebody took the lock away, as `Lock.break_lease` does.
    - "released": your own program released the lock, or shut the store down.
    """

    reason: str = "released"


class ResultMissing(LeaselockError):
    """The work of a `Once` is done, but its result could not be stored or decoded.

    The work will not run again. In the call that ran the work, this exception
    has the work's return value in its `result` attribute.
    """


class FingerprintMismatch(LeaselockError, ValueError):
    """The key of a `Once` was already used for a different request.

    The key succeeded with one `fingerprint`, such as the amount of a payment,
    and this call passed another.
    """


class GaveUp(LeaselockError):
    """The work of a `Once` used up its `max_attempts` without success.

    It was not run again. `attempts` is the number of those attempts, and
    `last_failure` describes the last one, as a dict like those in
    `Once.inspect()["history"]`. To try again, call `Once.forget` or allow more
    attempts.
    """

    attempts: int = 0
    last_failure: dict[str, Any] | None = None


class ItemsFailed(LeaselockError):
    """Some items of an `Each` were given up.

    The `report` attribute is the dict that `Each.run` would have returned. Its
    `failures` list has a dict for each such item, with the `item`, its `key`,
    the number of `attempts`, and the `reason` for which the last one ended.

    With `wait=False`, other items may still be `open`. If the call stopped at
    `max_failures`, the report has `halted`, and some may not have started.
    """

    report: BatchReport


class Deadlock(LeaselockError, RuntimeError):
    """Code that holds a lock or a key asked for the same name again.

    The inner call would wait forever for the outer one to finish.
    """


class Forked(LeaselockError, RuntimeError):
    """A forked child tried to use a lock that belongs to its parent.

    A guard works only in the process that acquired it. The lock stays with
    the parent, and the child has to acquire it for itself.
    """


class InvalidName(LeaselockError, ValueError):
    """The name of a lock, or a key, is not valid.

    It must be a path such as `etl/nightly`. `leaselock.escape` turns any string
    into a valid part of such a path.
    """


class InvalidOptions(LeaselockError, ValueError):
    """An option is out of range, or contradicts another one."""


class InvalidUrl(LeaselockError, ValueError):
    """The URL or a store option is invalid."""


class MissingCredentials(LeaselockError, PermissionError):
    """No credentials were found."""


class PermissionDenied(LeaselockError, PermissionError):
    """The store denied access."""


class StoreNotFound(LeaselockError, FileNotFoundError):
    """The bucket or directory does not exist."""


class Unavailable(LeaselockError, ConnectionError):
    """The store is not responding. Try again later."""


class Unconfirmed(LeaselockError):
    """The store did not confirm a write, which may or may not have happened."""


class UnfitStore(LeaselockError):
    """The store is not safe for locks, so leaselock refuses to use it.

    When two processes write the same object concurrently, the store does not
    reliably refuse one of them, so a lock could have two holders. Run
    `leaselock doctor` for the details.

    From `Store.prune`, it only means that the store cannot delete safely.
    Locks may still work on it. From `Store.once_per`, it can also mean
    that the clocks of the store and the host disagree about the period, or that
    two hosts do, because they have different rules for the time zone.
    """


class UnreadableRecord(LeaselockError):
    """A lock's record in the store is corrupt, or from a newer leaselock.

    The lock counts as held, because somebody may be working under it.

    For work with a schedule, the record may instead have a period that lies in
    the future, because a clock is or was wrong.
    """


class WrongKind(LeaselockError, TypeError):
    """The name is already used for another kind of lock.

    For example, `store.semaphore("x", 4)` raises it after `store.lock("x")`
    has been acquired, because the first use of a name decides its kind.
    """


class LimitMismatch(LeaselockError, ValueError):
    """You passed a different limit than the other users of this semaphore did.

    All processes must agree on `limit`. `Lock.resize` changes it.
    """


class TokenMismatch(LeaselockError):
    """The fencing token that you passed as `expect` is not the current one.

    `break_lease` and `Once.forget` raise this without changing anything.
    """


class NotHeld(LeaselockError, RuntimeError):
    """There is nothing to release, break or forget.

    For example, you tried to release a `Lock` that this thread or task has not
    acquired, to break the lease of a free lock, or to call `Once.forget` for a
    key that has neither a recorded success nor failed attempts.
    """


class Fenced(LeaselockError):
    """A write through a `Fence` was refused, and the object is unchanged.

    A later holder of the lock has written or claimed it, so stop your work.
    """


class Conflict(LeaselockError):
    """A write gave up, because other processes kept changing the object."""


class AlreadyExists(LeaselockError, FileExistsError):
    """The object already exists."""


class OutsideRoot(LeaselockError):
    """A symlink or mount point in a directory store leads outside that directory."""


class ShutDown(LeaselockError):
    """The store was shut down."""


# This must stay below the last class.
_public_names.keep_first_namespace(globals())

"""The exceptions.

All derive from `LeaselockError`, and from the matching exception of
Python if there is one.
"""

from __future__ import annotations

from . import _reload

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any


class LeaselockError(Exception):
    """The base of all errors of leaselock."""

    #: Whether the work of a `Once` had returned in this call before the error came. It is then safe to use `result`.
    has_result: bool = False
    #: What that work returned, such as the receipt of a payment.
    result: object = None


class Timeout(LeaselockError, TimeoutError):
    """The lock stayed busy until the timeout.

    `holder` is a dict like the `holders` of `Lock.inspect`: of several, the
    one that came first. It is None for a latch, or if only earlier waiters
    were in the way.
    """

    holder: dict[str, Any] | None = None


class Lost(LeaselockError):
    """The lease has expired, or was taken over, force-released or released.

    `reason` is a word for programs, such as "expired", "unreachable",
    "taken_over" or "broken"; docs/GUARANTEES.md lists all. It is "released"
    if the program, a shutdown or the end of a session released the lease.
    """

    reason: str = "released"


class ResultMissing(LeaselockError):
    """The work of a `Once` is done, but its result could not be stored.

    It will not run again. The caller that ran it finds the value in `result`.
    """


class FingerprintMismatch(LeaselockError, ValueError):
    """The key of a `Once` was already used for another request."""


class Deadlock(LeaselockError, RuntimeError):
    """The work of a `Once` calls its own key, and would wait for itself."""


class Forked(LeaselockError, RuntimeError):
    """A forked child has used a lease or an identity of its parent."""


class InvalidName(LeaselockError, ValueError):
    """The name of a lock must be a path such as `etl/nightly`."""


class InvalidOptions(LeaselockError, ValueError):
    """An option is out of range, or contradicts another one."""


class InvalidUrl(LeaselockError, ValueError):
    """A URL, or an option of a store, is invalid."""


class MissingCredentials(LeaselockError, PermissionError):
    """No credentials were found."""


class PermissionDenied(LeaselockError, PermissionError):
    """The store denies access."""


class StoreAbsent(LeaselockError, FileNotFoundError):
    """The bucket or directory does not exist."""


class Unavailable(LeaselockError, ConnectionError):
    """The store does not respond. Try again later."""


class Unconfirmed(LeaselockError):
    """The store has not confirmed the write, which may have taken effect."""


class UnfitStore(LeaselockError):
    """The store has no conditional writes: a lock could have two holders."""


class UnreadableRecord(LeaselockError):
    """A record is corrupt, or has a newer version. It stays as it is."""


class WrongKind(LeaselockError, TypeError):
    """The name belongs to another kind of lock."""


class LimitMismatch(LeaselockError, ValueError):
    """Others use the semaphore, latch or barrier with another number."""


class TokenMismatch(LeaselockError):
    """Another holder has acquired the lock since."""


class NotHeld(LeaselockError, RuntimeError):
    """The lock is free, another object holds it, or there is no result."""


class Fenced(LeaselockError):
    """A later holder has written the object, so the store refuses a write."""


class Conflict(LeaselockError):
    """Other processes changed the object too often."""


class AlreadyExists(LeaselockError, FileExistsError):
    """The object exists already."""


class OutsideRoot(LeaselockError):
    """A link leads out of the directory of the store."""


class ShutDown(LeaselockError):
    """The store was shut down."""


# This must stay below the last class.
_reload.keep_first_classes(globals())

"""Keeps the locks whose guards were dropped, until their callers have ended.

After `store.lock(name).acquire()`, the program has no reference to the guard,
but believes that it holds the lock. Releasing it would let a second holder in.
Holding it forever would block everybody else, so it's released when the thread,
task or greenlet that acquired it ends.

Python has no single way to be told of those three ends, so a thread polls for
them. It runs only while there is a dropped guard.
"""

from __future__ import annotations

import _thread
import time

from . import _leaselock
from ._caller import unpatched
from ._calls import exception_for
from ._public_names import keep_first_namespace

TYPE_CHECKING = False
if TYPE_CHECKING:
    from ._caller import Caller
    from ._leaselock import LeaseHandle

#: How often to check whether the callers have ended, in seconds.
POLL_INTERVAL = 0.05

#: Each guard that we keep, with its lease and its caller. Removing the guard releases its lock.
KEPT: dict[object, tuple[LeaseHandle, Caller]] = {}

#: For each process with a polling thread, a unique object that identifies that thread.
POLLERS: dict[int, object] = {}


def is_relied_on(lease: LeaseHandle) -> bool:
    """Return whether work may be running under `lease`, which still keeps other holders out."""
    if lease.is_given_up or not lease.is_working:
        return False
    # After a break or a shutdown, the lock stays busy so that the work can stop.
    return lease.is_held or getattr(exception_for(lease.not_held()), "reason", None) in ("broken", "released")


def keep(guard: object, lease: LeaseHandle, caller: Caller) -> None:
    """Keep `guard` alive until `caller` has ended."""
    if caller.has_ended():
        return
    KEPT[guard] = (lease, caller)
    if not _claim_polling():
        return
    try:
        # Not one of the threads in `_threads`, because the exit handler waits for those.
        unpatched(_thread, "start_new_thread")(_poll, ())
    except RuntimeError:  # The lock stays held until we can start a thread, or until the interpreter exits.
        del POLLERS[_leaselock.process_number()]


def _claim_polling() -> bool:
    identity = object()
    return POLLERS.setdefault(_leaselock.process_number(), identity) is identity


def _poll() -> None:
    while True:
        unpatched(time, "sleep")(POLL_INTERVAL)
        _release_unneeded()
        if not KEPT:
            del POLLERS[_leaselock.process_number()]
            # Check again, because a guard that was added just now has started no thread of its own.
            if not KEPT or not _claim_polling():
                return


def _release_unneeded() -> None:
    for guard, (lease, caller) in KEPT.copy().items():
        if caller.has_ended() or not is_relied_on(lease):
            del KEPT[guard]


keep_first_namespace(globals())

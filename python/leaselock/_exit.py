"""At interpreter exit, releases all locks and records `once` successes."""

from __future__ import annotations

import itertools
import sys
from time import monotonic

from . import _leaselock, _threads
from ._base_store import REAL_STORES
from ._caller import Caller
from ._calls import wait_at_most
from ._lease import all_held
from ._public_names import keep_first_namespace

#: How long to wait at exit for the stores, and then again for callbacks, in seconds.
EXIT_TIMEOUT = 5
#: How much longer to wait for a `once` success to be recorded. The two add up to the timeout of `Store.shutdown`.
RECORDING_TIMEOUT = 25

#: Runs whose callers haven't yet learned whether their success was recorded. Recording continues after a caller is
#: cancelled. If the interpreter exited in the meantime, the next caller would repeat the work with no explanation. So
#: we wait for these runs at exit, and report any that we have to give up on.
RECORDINGS: dict[_leaselock.RunHandle, None] = {}

#: A cancelled caller leaves its run in `RECORDINGS`. Settled runs are swept out once per this many runs.
SWEEP_INTERVAL = 256
FINISHED_RUNS = itertools.count(1)


class ExitHandler:
    """Releases all locks after the last `atexit` handler has run.

    An ordinary handler would run too early: `atexit` calls handlers in reverse
    order, so any registered before our import would run without their locks.
    Instead we release in `__del__`. `atexit` only drops its handlers after all
    of them have run, and the interpreter still works at that point.
    """

    has_begun = False

    def __call__(self) -> None:
        self.has_begun = True

    def __del__(self) -> None:
        # `atexit._clear()` also drops the handlers. In that case the program keeps running and still needs its locks.
        if not self.has_begun:
            return
        try:
            _release_everything()
        finally:
            # Stop the reader threads last, because a release may need one to fetch new credentials.
            _threads.stop_readers(EXIT_TIMEOUT)


def sweep_recordings() -> None:
    if next(FINISHED_RUNS) % SWEEP_INTERVAL == 0:
        for run in list(RECORDINGS):
            if run.lease.is_given_up and not _is_unconfirmed(run):
                RECORDINGS.pop(run, None)


def _release_everything() -> None:
    """Release all locks. If a store times out, its leases are left to expire."""
    _leaselock.begin_exit()
    stores = [reference() for reference in list(REAL_STORES)]
    handles = [store._handle_if_open() for store in stores if store is not None]
    shutdown = _leaselock.StoreHandle.shutdown([handle for handle in handles if handle is not None])

    # Block the whole thread, even under gevent. Otherwise other greenlets would keep working after their locks were
    # released.
    try:
        try:
            _mark_held_locks()
        finally:
            wait_at_most(shutdown, EXIT_TIMEOUT, sleep=None)
        deadline = monotonic() + RECORDING_TIMEOUT
        for run in list(RECORDINGS):
            wait_at_most(run.recorded(), deadline - monotonic(), sleep=None)
    finally:
        # Warn even if Ctrl-C interrupted the waits. Write to stderr, because `logging` has already shut down.
        for run in filter(_is_unconfirmed, list(RECORDINGS)):
            _threads.write_to_stderr(
                f"the work of {_leaselock.quoted(run.name)} was done, but this process is exiting before the store has "
                "confirmed its success, so the next caller may run it again"
            )


def _mark_held_locks() -> None:
    """Mark each held lock, so its history shows that the process exited.

    We can't record a success even if there was no exception, because exit
    handlers aren't told the exit code.
    """
    # Ignore the last exception in an interactive session (one with a prompt), since it didn't cause the exit.
    uncaught = None if hasattr(sys, "ps1") else getattr(sys, "last_value", None)
    main = Caller()
    for leased in all_held():
        # The uncaught exception only applies to this thread's work.
        leased._note_interpreter_exit(uncaught if leased._holding_caller().thread == main.thread else None)


def _is_unconfirmed(run: _leaselock.RunHandle) -> bool:
    """Return whether the run's success still needs to be recorded.

    It doesn't if it's already recorded, if another run has replaced it, or if
    the run belongs to the parent process.
    """
    call = run.recorded()
    if not call.wait(0.0):
        return True
    failure = call.outcome()
    return failure is not None and failure.kind not in ("result_missing", "lost", "forked")


keep_first_namespace(globals())

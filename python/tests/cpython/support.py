"""What lock_tests.py needs of CPython's `test.support` and `test.support.threading_helper`."""

import _thread
import contextlib
import os
import time

from conftest import PATIENCE, eventually

SHORT_TIMEOUT = PATIENCE
has_fork_support = hasattr(os, "fork")


def sleeping_retry(timeout):
    end = time.monotonic() + timeout
    while time.monotonic() < end:
        yield
        time.sleep(0.01)
    raise AssertionError(f"not within {timeout} s")


@contextlib.contextmanager
def wait_threads_exit(timeout=None):
    before = _thread._count()
    yield
    eventually("the threads have ended", lambda: _thread._count() <= before)


# CPython uses these to find threads and processes that a test has left behind, which is no property of a lock.
def threading_setup():
    return ()


def threading_cleanup():
    pass


def reap_children():
    pass

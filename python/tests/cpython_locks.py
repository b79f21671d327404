"""CPython's own tests of `threading.Lock`, on our lock.

Not every Python ships its test suite, so `python/check.sh` runs this file by name, or says that it cannot.
"""

from test import lock_tests

import pytest

import leaselock
from conftest import PATIENCE


class FalseAfterTimeout:
    """A lock whose `acquire` returns False where ours raises `Timeout`."""

    def __init__(self, lock):
        self.lock = lock
        self.release = lock.release
        self.locked = lock.locked

    def acquire(self, *arguments, **options):
        try:
            return self.lock.acquire(*arguments, **options)
        except leaselock.Timeout:
            return False


def differs(reason, raises):
    """Marks a test that has to fail. If it passes one day, the reason is out of date, and the suite says so."""
    return pytest.mark.xfail(reason=reason, raises=raises, strict=True)


# Some of these tests drop a held lock or wait for their own, and we warn of both.
@pytest.mark.filterwarnings("ignore::ResourceWarning", "ignore::RuntimeWarning")
class TestCPython(lock_tests.LockTests):
    def locktype(self):
        return leaselock.open("memory:///").lock("x")

    @differs("The repr names the lock. Only the store knows whether it is unlocked.", AssertionError)
    def test_repr(self):
        super().test_repr()

    @differs("The repr names the lock, and that of the guard tells whether it is held.", AssertionError)
    def test_locked_repr(self):
        super().test_locked_repr()

    @differs("This private method frees a lock in a forked child, but the parent still holds a lease.", AttributeError)
    def test_at_fork_reinit(self):
        super().test_at_fork_reinit()

    # A hold belongs to its thread, as with `threading.RLock`. CPython's next two tests release that of another thread.
    def test_different_thread(self):
        lock_tests.RLockTests.test_different_thread(self)

    def test_reacquire(self):
        lock = self.locktype()
        lock.acquire()
        assert not lock.acquire(blocking=False)
        lock.release()
        assert lock.acquire(blocking=False)

    # A wait that runs out raises `Timeout`, as in filelock. If it returned False, a program that ignores the result
    # of `lock.acquire(timeout=5)` would go on without the lock. Apart from that, the next two tests apply.
    def test_timeout(self):
        lock = FalseAfterTimeout(self.locktype())
        self.locktype = lambda: lock
        super().test_timeout()

    def test_state_after_timeout(self):
        lock = FalseAfterTimeout(self.locktype())
        self.locktype = lambda: lock
        super().test_state_after_timeout()

    def assertTimeout(self, actual, expected):
        # CPython allows ten times the timeout, which a busy machine can exceed.
        assert expected * 0.6 <= actual < PATIENCE

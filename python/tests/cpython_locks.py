"""Runs CPython's own `threading.Lock` tests against our lock.

Not every Python ships its test suite, so `python/check.sh` runs this file explicitly, or reports that it can't.
"""

import _thread
from test import lock_tests

import pytest

import leaselock
from conftest import PATIENCE, eventually


@pytest.fixture(scope="module", autouse=True)
def background_threads():
    """Waits for the two threads that the first store starts. CPython's tests would take a late one for a leak."""
    before = _thread._count()
    leaselock.open("memory:///")
    eventually("both threads run", lambda: _thread._count() == before + 2)


class FalseAfterTimeout:
    """Wraps a lock so that `acquire` returns False instead of raising `Timeout`."""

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
    """Marks a test as expected to fail. If it ever passes, `reason` is out of date and the suite fails."""
    return pytest.mark.xfail(reason=reason, raises=raises, strict=True)


# Some of these tests drop a held lock or wait for one they already hold, and we warn about both.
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

    # CPython's versions of the next two tests release another thread's hold. Our holds belong to their thread, as with
    # `threading.RLock`.
    def test_different_thread(self):
        lock_tests.RLockTests.test_different_thread(self)

    def test_reacquire(self):
        lock = self.locktype()
        lock.acquire()
        assert not lock.acquire(blocking=False)
        lock.release()
        assert lock.acquire(blocking=False)

    # As in filelock, a wait that times out raises `Timeout`. If it returned False, a program that ignored the result of
    # `lock.acquire(timeout=5)` would continue without the lock. The next two tests apply apart from that difference.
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

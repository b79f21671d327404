"""A store for testing your own code.

Code that takes a lock has paths that hardly ever run: the lock is busy,
the lease is lost in the middle of the work, the store is down. With a
`FakeStore`, a test can cause each of these situations, and can advance the
clock.

>>> from leaselock.testing import FakeStore
>>> with FakeStore() as fake:
...     guard = fake.store.lock("reports").acquire()
...     fake.lose_lease("reports")
...     guard.is_held
False

Under pytest, use the `fake_store` fixture, which comes with the
package. This module itself does not need pytest.
"""

from __future__ import annotations

from datetime import timedelta

from ._arguments import to_seconds
from ._calls import checked, wait
from ._guard import Guard
from ._leaselock import FakeHandle
from ._store import Store

__all__ = ["FakeStore"]


class FakeStore:
    """A new, empty in-memory store, with the controls that a test needs.

    Give `store` to the code under test. It is an ordinary `Store` with the
    library's real logic: only the storage and the clock are fake. It works
    in threads and in asyncio, but not across processes.

    The methods of `FakeStore` need no `await`, even in async tests, because
    they do not wait for real time. As soon as such a method returns, your
    guards and the store show its effect. Only callbacks such as `on_lost` may
    run a moment later, because they have their own threads.

    The clock runs at its normal speed, and `advance` moves it forward. So that
    your test does not sit through a hopeless wait, the clock also jumps ahead
    automatically in two cases:

    - Your code waits, with a timeout, for a lock that you have made busy with
      `make_busy` or `other_process`. With `timeout=60`, for example, it gets
      `Timeout` almost immediately.
    - Your code tries to acquire, renew or release a lock after `start_outage`.
      The clock skips the backoff between leaselock's retries.

    Skipping a timeout of many hours still takes a few real seconds, because
    your waiting code polls the lock as often as it would have in those hours.
    If your test has to act while your code waits, turn the jumps off with
    `FakeStore(skip_waits=False)`.

    Use it in a `with` block, or call `close` at the end.
    """

    def __init__(self, *, skip_waits: bool = True) -> None:
        self._handle, own, other = checked(FakeHandle.build(skip_waits))
        self._store = Store((own.url, {}, None, False, None), own)
        self._other_process = Store((other.url, {}, None, False, None), other)
        # A guard that nobody refers to would release its lock.
        self._busy: list[Guard] = []

    @property
    def store(self) -> Store:
        """The store to give to the code under test."""
        return self._store

    @property
    def other_process(self) -> Store:
        """A second `Store` on the same locks, which simulates another process.

        Use it to hold a lock of any kind so that your code finds it busy, or to
        take a lock over after your code has lost it. `start_outage` does not
        affect this store.
        """
        return self._other_process

    def make_busy(self, name: str) -> Guard:
        """Let another process hold the lock `name`.

        The lock stays busy until you release the returned guard. You can also
        write `with fake.make_busy(name):`, which releases it at the end of the
        block.

        This works for the locks of `Store.lock` and the keys of `Store.once`.
        To make anything else busy, such as a semaphore, acquire it through
        `other_process`.

        Raises `Timeout` if the lock is already held.
        """
        # A guard that your code has just dropped is released in the background.
        self.advance(0)
        guard = self.other_process.lock(name, owner="another process").acquire(timeout=0)
        self._busy.append(guard)
        return guard

    def lose_lease(self, name: str) -> None:
        """Take the lock `name` away from your code.

        `name` can also be the key of a `once` whose work is running.

        When this returns, the lock is free, `guard.is_held` is false, and
        `guard.check()` raises `Lost` with the reason "broken".

        During an outage (`start_outage`), your code cannot learn of the loss,
        just as in production. Its guard then reports the lock as held until a
        renewal gets through or the lease expires.

        Raises `NotHeld` if your code holds no such lock, so that a test with
        a mistyped name fails.
        """
        wait(self._handle.lose_lease(name))

    def start_outage(self) -> None:
        """Make every request of `store` fail, until `end_outage`.

        An acquisition then raises `Unavailable`, and `release` returns False
        because the store has not confirmed it.

        A lease that is held does not end immediately, but only as you `advance`
        time. After half of its `ttl` without a renewal, `guard.is_at_risk`
        turns true. After nine tenths of the `ttl`, the lease is lost. The last
        tenth is a safety margin, so that your code learns of the loss before
        another process can take the lock.
        """
        checked(self._handle.start_outage())

    def end_outage(self) -> None:
        """Let requests succeed again.

        If `guard.is_at_risk` has turned true, it stays true until leaselock
        next tries to renew the lease. To trigger that renewal, call `advance`
        with a few seconds.
        """
        checked(self._handle.end_outage())

    def advance(self, seconds: float | timedelta) -> None:
        """Let time pass for the store and its leases, without waiting for it.

        Everything that would have happened in the skipped time happens, in
        order. Leases are renewed or expire, waiters poll, and results of
        `once` expire when their `retention` is over. `time.time()` and
        `asyncio.sleep` are not affected.

        While a lock is held, each skipped second costs a little real time, so
        release your locks before you skip days.
        """
        wait(self._handle.advance(to_seconds(seconds)))

    def close(self) -> None:
        """Release all locks and end all waits. The store is unusable afterwards."""
        self.end_outage()
        self.store.shutdown()
        self.other_process.shutdown()

    def __enter__(self) -> FakeStore:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

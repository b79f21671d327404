"""A store for testing your own code.

Code that takes a lock has paths that rarely run: the lock is busy, the
lease is lost partway through the work, or the store is down. `FakeStore`
lets a test trigger each of these, and advance the clock.

>>> from leaselock.testing import FakeStore
>>> with FakeStore() as fake:
...     guard = fake.store.lock("reports").acquire()
...     fake.lose_lease("reports")
...     guard.is_held
False

With pytest, use the `fake_store` fixture that comes with the package. This
module itself doesn't require pytest. If a module needs its store at import
time, for example for `@store.once`, patch `leaselock.open` before importing it.
"""

from __future__ import annotations

from datetime import datetime, timedelta

from ._arguments import to_seconds, to_unix_time
from ._calls import checked, wait
from ._guard import Guard
from ._leaselock import FakeHandle
from ._store import Store

__all__ = ["FakeStore"]

_OTHER_OWNER = "another process"


class FakeStore:
    """An empty in-memory store, with controls for tests.

    Use it in a `with` block, or call `close` when you're done.

    Pass `store` to the code under test. It's an ordinary `Store` running the
    library's real logic: only the storage and the clock are fake. It works with
    threads and asyncio, but not across processes.

    `FakeStore` methods don't wait for real time, so they need no `await`, even
    in async tests. Their effects are visible in your guards and the store as
    soon as they return. Only callbacks such as `on_lost` may run a moment
    later, because they run on their own threads.

    The clock starts at the current time. To make a scheduled job's periods
    independent of today, pass a `datetime` as `FakeStore(start=...)`.

    The clock runs at normal speed, and `advance` moves it forward. To save your
    test from waits that can't succeed, it also jumps ahead automatically in two
    cases:

    - Your code waits, with a timeout, for a lock that you've made busy with
      `make_busy` or `other_process`. For example, a wait with `timeout=60`
      raises `Timeout` almost immediately.
    - Your code tries to acquire, renew or release a lock after `start_outage`.
      The clock skips the backoff between leaselock's retries.

    Skipping a timeout of many hours still takes a few real seconds, because the
    waiter makes every poll that it would have made in those hours. If your test
    needs to act while your code is waiting, disable the jumps with
    `FakeStore(skip_waits=False)`.

    All other waits take real time unless you call `advance`. That includes
    waiting for a lock held by another task in your own code. If you assert that
    something has *not* happened yet, leave a few seconds of margin for slow
    machines.
    """

    def __init__(self, *, skip_waits: bool = True, start: float | datetime | None = None) -> None:
        start_time = None if start is None else to_unix_time(start)
        self._handle, own, other = checked(FakeHandle.build(skip_waits, start_time))
        self._store = Store((own.url, {}, None, False, None), own)
        self._other_process = Store((other.url, {}, None, False, None), other)
        # Keep a reference to each guard, because a dropped one only lasts as long as its thread or task.
        self._busy: list[Guard] = []

    @property
    def store(self) -> Store:
        """The store to pass to the code under test."""
        return self._store

    @property
    def other_process(self) -> Store:
        """A second `Store` with the same locks, simulating another process.

        Use it to hold any kind of lock so that your code finds it busy, or to
        take over a lock that your code has lost. `start_outage` doesn't affect
        this store.

        To simulate another process running the work for a `once` key, call
        `run = fake.other_process.once(key).start()`, and end it with
        `run.finish(result)` or `run.abandon()`.
        """
        return self._other_process

    def make_busy(self, name: str) -> Guard:
        """Acquire the lock `name` on behalf of a simulated other process.

        The lock stays busy until you release the returned guard. Use
        `with fake.make_busy(name):` to release it at the end of a block.

        This works for `Store.lock` locks and `Store.once` keys. To make
        anything else busy, such as a semaphore, acquire it through
        `other_process`.

        Raises `Timeout` if the lock is already held.
        """
        # If the code under test has just dropped a guard, let its background release finish first.
        self.advance(0)
        guard = self.other_process.lock(name, owner=_OTHER_OWNER).acquire(timeout=0)
        self._busy.append(guard)
        return guard

    def lose_lease(self, name: str) -> None:
        """Take the lock `name` away from your code.

        `name` can also be the key of a `once` whose work is running.

        When this returns, the lock is free, `guard.is_held` is false, and
        `guard.check()` raises `Lost` with the reason "broken". To keep your
        code from acquiring the lock again, use `take_over`.

        During an outage (`start_outage`), your code can't learn of the loss,
        just as in production. Its guard reports the lock as held until a
        renewal gets through or the lease expires.

        Raises `NotHeld` if your code doesn't hold the lock, so a mistyped name
        fails the test.
        """
        wait(self._handle.lose_lease(name))

    def take_over(self, name: str) -> Guard:
        """Give the lock `name` from your code to a simulated other process.

        This combines `lose_lease` and `make_busy`, but your code can't acquire
        the lock in between. It works for `Store.lock` locks, elections and
        `Store.once` keys. The lock stays busy until you release the returned
        guard.

        Raises `NotHeld` if your code doesn't hold the lock.
        """
        holder = wait(self._handle.take_over(name))
        guard = self.other_process.lock(name, owner=_OTHER_OWNER).resume(holder)
        self._busy.append(guard)
        return guard

    def start_outage(self) -> None:
        """Make every request from `store` fail until you call `end_outage`.

        Acquiring a lock then raises `Unavailable`, and `release` returns False
        because the store didn't confirm the release.

        A held lease doesn't end immediately, but runs down as you `advance` the
        clock:

        - After half of its `ttl` without a renewal, `guard.is_at_risk` becomes
          true.
        - After nine tenths of its `ttl`, the lease is lost. The last tenth is a
          safety margin, so that your code learns of the loss before another
          process can take the lock.
        """
        checked(self._handle.start_outage())

    def end_outage(self) -> None:
        """Let requests succeed again.

        If `guard.is_at_risk` is true, it stays true until leaselock next tries
        to renew the lease. To trigger that renewal, `advance` the clock by a
        few seconds.
        """
        checked(self._handle.end_outage())

    def advance(self, seconds: float | timedelta) -> None:
        """Move the clock forward for the store and its leases, without waiting.

        Everything that would have happened in the skipped time happens, in
        order: leases are renewed or expire, waiters poll, and `once` results
        expire at the end of their `retention`. `time.time()` and
        `asyncio.sleep` aren't affected.

        While a lock is held, each skipped second costs a little real time, so
        release your locks before skipping days.
        """
        wait(self._handle.advance(to_seconds(seconds)))

    def close(self) -> None:
        """End any outage, and call `Store.shutdown` on both stores."""
        self.end_outage()
        self.store.shutdown()
        self.other_process.shutdown()

    def __enter__(self) -> FakeStore:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

"""A pool of permits, for a service that is too busy for a semaphore. Each permit is a plain lock.

    pool = Pool(store.lock(f"backend/{number}") for number in range(64))

    with pool.permit(timeout=0.1) as guard:
        guard.check()  # raises leaselock.Lost if the permit is no longer ours
        print("working with", guard.name)

Create one pool per process, and share it between threads and tasks. Every process must use the same names.

A call tries at least three permits, unless the store fails. After that, the timeout works like a lock's: once it has
passed, no new try starts, but a try in flight finishes. A short timeout leaves time for only a few tries, so a call can
be refused while some permits are free.
"""

from __future__ import annotations

import asyncio
import contextlib
import random
import time
from collections.abc import AsyncIterator, Iterable, Iterator

import leaselock

#: The timeout of one try, in seconds. With 0, a try would keep retrying a failing store, whatever the pool's timeout.
ONE_TRY = 0.001
#: How many permits to try before the timeout counts. One busy permit can use up a short timeout.
MIN_TRIES = 3
#: The average delay between rounds, in seconds. Each round of a full pool reads every permit's record.
PAUSE = 0.5


class Pool:
    def __init__(self, locks: Iterable[leaselock.Lock]) -> None:
        self._locks = {lock.name: lock for lock in locks}
        if not self._locks:
            raise ValueError("a pool needs at least one lock")
        #: The permits that this process has released and not tried since, latest last. Each change is a single dict
        #: operation, so threads need no mutex.
        self._released: dict[str, None] = {}

    @contextlib.contextmanager
    def permit(self, timeout: float) -> Iterator[leaselock.Guard]:
        """Holds any free permit during a `with` block.

        After `timeout` seconds, raises the last try's error: `Timeout` if that permit was busy, or `Unavailable`.
        """
        guard = self._acquire(time.monotonic() + timeout)
        try:
            with guard:
                yield guard
        finally:
            self._released[guard.name] = None

    @contextlib.asynccontextmanager
    async def permit_async(self, timeout: float) -> AsyncIterator[leaselock.Guard]:  # noqa: ASYNC109
        """Like `permit`, for `async with`."""
        guard = await self._acquire_async(time.monotonic() + timeout)
        try:
            async with guard:
                yield guard
        finally:
            self._released[guard.name] = None

    def _acquire(self, deadline: float) -> leaselock.Guard:
        tries = 0
        while True:
            for lock in self._start_round():
                try:
                    return lock.acquire(timeout=ONE_TRY)
                except (leaselock.Timeout, leaselock.Unavailable) as error:
                    tries += 1
                    if self._should_give_up(error, tries, deadline):
                        raise
            time.sleep(pause_before(deadline))

    async def _acquire_async(self, deadline: float) -> leaselock.Guard:
        tries = 0
        while True:
            for lock in self._start_round():
                try:
                    return await lock.acquire_async(timeout=ONE_TRY)
                except (leaselock.Timeout, leaselock.Unavailable) as error:
                    tries += 1
                    if self._should_give_up(error, tries, deadline):
                        raise
            await asyncio.sleep(pause_before(deadline))

    def _should_give_up(self, error: Exception, tries: int, deadline: float) -> bool:
        # A failing store gets no extra tries, because each can take seconds.
        owes_a_try = isinstance(error, leaselock.Timeout) and tries < min(MIN_TRIES, len(self._locks))
        return not owes_a_try and time.monotonic() >= deadline

    def _start_round(self) -> Iterator[leaselock.Lock]:
        """Yields our last permit, then the others in random order.

        The last permit is probably still free, and acquiring it again needs no read. We take it out of `_released`, so
        a concurrent call starts with the one before it.
        """
        names = random.sample(list(self._locks), len(self._locks))
        with contextlib.suppress(KeyError):
            last, _ = self._released.popitem()
            names.sort(key=lambda name: name != last)
        for name in names:
            self._released.pop(name, None)
            yield self._locks[name]


def pause_before(deadline: float) -> float:
    """Returns the delay until the next round. Jitter keeps waiters from retrying in lockstep."""
    return max(0, min(PAUSE * random.uniform(0.5, 1.5), deadline - time.monotonic()))

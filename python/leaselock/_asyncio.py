"""The coroutines of the package."""

from __future__ import annotations

from .errors import Lost

TYPE_CHECKING = False
if TYPE_CHECKING:
    import asyncio
    from typing import Any, Awaitable, Callable, TypeVar

    from . import _leaselock

    T = TypeVar("T")
    L = TypeVar("L", bound=_leaselock.Leased)


async def awaited(call: _leaselock.Call) -> Any:
    """Begin a native call, and await its result."""
    return await call.start()


def deliver(future: asyncio.Future[Any], failed: bool, value: Any) -> None:
    """Give a native call's result to its future, unless that was cancelled."""
    if not future.done():
        (future.set_exception if failed else future.set_result)(value)


def blocking_check(dead_if: Callable[[Any], Any]) -> Callable[[Any], Any]:
    """`dead_if` for another thread. A coroutine runs for at most 30 s, in the present event loop if there is one."""
    import asyncio

    loop = asyncio._get_running_loop()

    def ask(holder: Any) -> Any:
        answer = dead_if(holder)
        if not hasattr(answer, "__await__"):
            return answer
        limited = asyncio.wait_for(answer, 30)
        return asyncio.run_coroutine_threadsafe(limited, loop).result() if loop else asyncio.run(limited)

    return ask


#: How long a task waits for a lock that it holds itself before it gets a warning, in seconds.
OWN_WAIT = 1


# These must be coroutines, not functions that return a future. Otherwise a task could be cancelled after it has
# acquired the lock, but before it keeps the guard. Nothing would release the lock then.
async def acquired(lock: _leaselock.Lock, call: _leaselock.Call, in_block: bool = False) -> Any:
    """Await the guard of an acquisition, and keep it in its lock."""
    import asyncio

    waiting = asyncio.current_task()

    def warn() -> None:
        lock._warn_of_own_wait([id(task) for task in asyncio.all_tasks() if task is not waiting])

    warning = asyncio.get_running_loop().call_later(OWN_WAIT, warn)
    guard = None
    try:
        try:
            guard = await call.start()
        finally:
            warning.cancel()
        if guard:
            lock._keep(guard, in_block)
        return guard
    except BaseException:
        # For example Ctrl-C. The caller does not get the guard, so nothing else would release it.
        if guard:
            lock._abandon(guard)
        raise


async def enter_lock(self: _leaselock.Lock) -> Any:
    return await acquired(self, self._acquire(), True)


async def next_shard(call: _leaselock.Call) -> Any:
    """Await the next shard of a worker. One that a cancelled task never receives needs no release."""
    shard = await call.start()
    shard._deliver()
    return shard


async def enter(self: L) -> L:
    self.check()
    return self


def leave(self: Any, *exception: object) -> Awaitable[None]:
    return awaited(self._leave(exception[0] is not None))


async def run_async(self: _leaselock.Leased, work: Awaitable[T]) -> T:
    """Await `work` and return its result.

    If the lease ends, cancel `work` and raise `Lost`. A shutdown ends it
    too. Work goes on unwatched after `release` or `detach`.
    """
    import asyncio

    try:
        self.check()
        lost = asyncio.ensure_future(self.lost_async())
    except BaseException:
        if asyncio.iscoroutine(work):
            work.close()  # Otherwise Python warns that it was never awaited.
        raise

    async def checked() -> T:
        result = await work
        if not getattr(self, "_is_given_up", False):  # Work that never awaits can outlive the lease.
            self.check()
        return result

    working = asyncio.ensure_future(checked())
    try:
        await asyncio.wait({working, lost}, return_when=asyncio.FIRST_COMPLETED)
        if not working.done() and lost.result() is None and getattr(self, "_is_given_up", False):
            await asyncio.wait({working})
    except GeneratorExit:  # The event loop has ended, so nothing can be awaited.
        working.cancel()
        raise
    except BaseException:
        await _cancel(working)
        raise
    finally:
        lost.cancel()
    if not working.done():
        await _cancel(working)
        try:
            self.check()
        except Lost as reason:
            raise reason from (None if working.cancelled() else working.exception())
    return working.result()


async def _cancel(working: asyncio.Future[Any]) -> None:
    """Cancel `working` and wait for its end, even if this task is cancelled again. Until then it needs the lock."""
    import asyncio

    cancelled = None
    while not working.done():
        working.cancel()
        try:
            await asyncio.wait({working})
        except asyncio.CancelledError as error:
            cancelled = error
    if not working.cancelled():
        working.exception()  # Otherwise asyncio logs that it was never retrieved.
    if cancelled is not None:
        raise cancelled


async def lead_async(
    self: _leaselock.Election, work: Callable[[_leaselock.Guard], Awaitable[T]]
) -> T:
    """Campaign, await `work(guard)` as the leader, and return its result.

    If the leadership is lost, `work` is cancelled, and starts again in the
    next term. This ignores the timeout of the election. Raises
    `Unavailable` if the store does not respond for 30 s during a campaign.
    """
    while True:
        guard: _leaselock.Guard = await acquired(self, self._acquire(timeout=-1))
        try:
            result = await run_async(guard, work(guard))
        except GeneratorExit:  # The event loop has ended, so nothing can be awaited.
            guard._abandon()
            raise
        except BaseException as error:
            await guard._leave(True).start()
            if isinstance(error, Lost) and guard.loss is not None:
                continue
            raise
        await guard._leave(True).start()  # The result matters more than an error here.
        return result

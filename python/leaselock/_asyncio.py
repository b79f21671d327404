"""The coroutines of the package.

A native `Call` runs on another thread. Its method `start` returns an `asyncio.Future`, and
cancelling that future cancels the call. The coroutines here add what has to happen in the task
itself: keeping a guard, and cancelling work whose lease has ended.

A task can be cancelled at every `await`. That must neither leave a lock held that nobody will
release, nor release a lock while work is still running under it.

Functions import asyncio themselves, so that programs without it do not pay for that import.
"""

from __future__ import annotations

from . import _leaselock
from ._attach import method_of
from ._leaselock import Acquirer, Caller
from .errors import Lost

TYPE_CHECKING = False
if TYPE_CHECKING:
    import asyncio
    from typing import Any, Awaitable, Callable, TypeVar

    T = TypeVar("T")
    L = TypeVar("L", _leaselock.Guard, _leaselock.Run)

#: How long a task waits for a lock that it holds itself before it gets a warning, in seconds.
SELF_WAIT_WARNING_DELAY = 1

#: How long a coroutine of the option `dead_if` may run, in seconds.
DEAD_IF_TIMEOUT = 30

#: How long a cancelled wait may take to leave the queue, in seconds. That needs a few requests. If
#: the store is slower or down, the cancellation goes on, and the queue is left in the background.
WITHDRAWAL_TIMEOUT = 2


async def await_call(call: _leaselock.Call) -> Any:
    """Begin a native call, and await its result."""
    return await call.start()


@method_of(_leaselock.Items, "__anext__")
async def next_item(self: Any) -> Any:
    """Await the next item of a native iterator. If this is cancelled, the item stays there."""
    while True:
        await self._fetch().start()
        if taken := self._take():
            return taken[0]


async def await_turn(waiter: _leaselock.Lock | _leaselock.NativeOnce, call: _leaselock.Call) -> Any:
    """Await a call that may wait in the queue of `waiter`. If it is cancelled, leave the queue first.

    A serverless function is frozen as soon as it returns. If its waiter were still in the queue,
    those behind it would wait for a whole TTL, although the lock is free.
    """
    import asyncio

    try:
        return await call.start()
    except asyncio.CancelledError:
        # A second cancellation ends these waits, but not the cleanup.
        deadline = asyncio.get_running_loop().time() + WITHDRAWAL_TIMEOUT
        # The order matters: there is nothing to clean up before the call has ended, and before the
        # event loop has dropped a guard that was already on its way to us.
        await _wait_until(deadline, call.ended())
        await _wait_until(deadline, waiter._flush())
        raise


async def _wait_until(deadline: float, call: _leaselock.Call) -> None:
    """Wait for `call`, but only until the clock of the event loop shows `deadline`."""
    import asyncio

    # Unlike `asyncio.wait_for`, this starts no task, which the end of `asyncio.run` might not await.
    future = asyncio.ensure_future(call.start())
    try:
        await asyncio.wait({future}, timeout=deadline - asyncio.get_running_loop().time())
    finally:
        future.cancel()


def complete_future(future: asyncio.Future[Any], failed: bool, value: Any) -> None:
    """Give a native call's result, or its exception, to its future. This runs in the event loop."""
    # The future can have been cancelled while the result was on its way. We drop the result then,
    # which releases a guard in it.
    if future.done():
        return
    if failed:
        future.set_exception(value)
    else:
        future.set_result(value)


def blocking_check(dead_if: Callable[[Any], Any]) -> Callable[[Any], Any]:
    """Wrap the option `dead_if` in a plain function, which the native part calls on another thread.

    A coroutine runs in the event loop that is running now, if there is one, because it may use
    connections that belong to that loop.
    """
    import asyncio

    loop = asyncio._get_running_loop()

    def ask(holder: Any) -> Any:
        answer = dead_if(holder)
        if not hasattr(answer, "__await__"):
            return answer
        limited = asyncio.wait_for(answer, DEAD_IF_TIMEOUT)
        if loop:
            return asyncio.run_coroutine_threadsafe(limited, loop).result()
        return asyncio.run(limited)

    return ask


async def await_acquisition(
    lock: _leaselock.Lock, call: _leaselock.Call, owner: Acquirer | None
) -> Any:
    """Await the guard of an acquisition, and keep it in its lock.

    It is for `owner` to release. Without one, the end of `async with lock` releases the guard.

    This must be a coroutine, and not a function that returns a future. It keeps the guard and
    returns it without an `await` in between. A task that awaited a future could be cancelled after
    the lock has kept the guard, and would never receive it. Nothing would release the lock then.
    """
    import asyncio

    waiter = Caller.current()

    def warn() -> None:
        lock._warn_of_self_wait(waiter, list(asyncio.all_tasks()))

    warning = asyncio.get_running_loop().call_later(SELF_WAIT_WARNING_DELAY, warn)
    guard = None
    try:
        try:
            guard = await await_turn(lock, call)
        finally:
            warning.cancel()
        if guard:  # A busy lock can also give False or None.
            lock._keep(guard, owner)
        return guard
    except BaseException:
        # For example Ctrl-C. The caller does not get the guard, so nothing else would release it.
        if guard:
            lock._abandon(guard)
        raise


@method_of(_leaselock.Lock, "__aenter__")
async def enter_lock(self: _leaselock.Lock) -> Any:
    return await await_acquisition(self, self._acquire(), owner=None)


@method_of(_leaselock.Leased, "__aenter__")
async def enter_leased(self: L) -> L:
    self.check()  # A block must not begin without its lease.
    self._enter_block()
    return self


@method_of(_leaselock.Leased, "__aexit__")
def exit_leased(self: Any, *exception: object) -> Awaitable[None]:
    self._note_exception(exception[0] if exception[1] is None else exception[1])
    return await_call(self._exit_block(raised=exception[0] is not None))


class Cancellation:
    """Tells work that runs under a lease whether it has been asked to stop. Its caller creates this."""

    def __init__(self) -> None:
        import asyncio

        self.is_sent = False
        self._caller = asyncio.current_task()
        self._earlier_requests = _requests_to_cancel(self._caller)

    def has_reached_work(self) -> bool:
        """Only the task of the work may ask this."""
        import asyncio

        # The end of `asyncio.run` cancels all tasks at once, so the work can return before its
        # caller has passed the cancellation on. The work's own count is no proof, because a
        # timeout inside the work can leave it raised.
        is_caller_cancelled = _requests_to_cancel(self._caller) > self._earlier_requests
        return self.is_sent or (is_caller_cancelled and _requests_to_cancel(asyncio.current_task()) > 0)


def _requests_to_cancel(task: Any) -> int:
    """Python counts them since version 3.11."""
    return task.cancelling() if hasattr(task, "cancelling") else 0


@method_of(_leaselock.Guard)
async def run_async(self: _leaselock.Leased, work: Awaitable[T]) -> T:
    """Await `work` and return its result.

    If the lease is lost or the store is shut down in the meantime, this
    cancels `work` and raises `Lost`. If you give up the guard yourself,
    with `release` or `detach`, `work` is not cancelled and runs to its end.

    A cancelled upload can publish half a file, so write under a new name.
    """
    return await run_under(self, work, Cancellation())


async def run_under(self: _leaselock.Leased, work: Awaitable[T], cancellation: Cancellation) -> T:
    """`run_async`, which notes in `cancellation` when it cancels `work`."""
    import asyncio

    try:
        self.check()
        caller = Acquirer.current()
        # This also completes, with None, if the program releases the lease.
        lost = asyncio.ensure_future(self.lost_async())
    except BaseException:
        if asyncio.iscoroutine(work):
            work.close()  # Otherwise Python warns that it was never awaited.
        raise

    async def checked() -> T:
        caller.adopt_current_task()
        result = await work
        # Work that does not await cannot be cancelled, and so can outlive the lease. We check here,
        # at the moment when it ends. By the time our caller wakes, the lease may have been released
        # in good order. A `Run` has no `_is_given_up`.
        if not getattr(self, "_is_given_up", False):
            self.check()
        return result

    working = asyncio.ensure_future(checked())
    if asyncio.iscoroutine(work):
        # A task that is cancelled before its first step never awaits `work`, and Python would warn of that.
        working.add_done_callback(lambda _: work.close())
    try:
        await asyncio.wait({working, lost}, return_when=asyncio.FIRST_COMPLETED)
        # If the program has released or detached the guard itself, it wants the work to go on.
        if not working.done() and lost.result() is None and getattr(self, "_is_given_up", False):
            await asyncio.wait({working})
    except GeneratorExit:  # The event loop has ended, so nothing can be awaited.
        working.cancel()
        raise
    except BaseException:
        # Our caller is cancelled, and will release the lock. The work has to end before that.
        await _cancel_and_wait(working, cancellation)
        raise
    finally:
        lost.cancel()

    # If the work is still running here, the lease has ended under it.
    if not working.done():
        await _cancel_and_wait(working, cancellation)
        try:
            self.check()
        except Lost as reason:
            raise reason from (None if working.cancelled() else working.exception())
    return working.result()


async def _cancel_and_wait(working: asyncio.Future[Any], cancellation: Cancellation) -> None:
    """Cancel `working` and wait for its end, even if this task is cancelled meanwhile.

    The work may still be cleaning up, and needs the lock until it has ended. So a cancellation of
    this task is held back, and raised only then.
    """
    import asyncio

    cancelled = None
    while not working.done():
        cancellation.is_sent = True
        working.cancel()
        try:
            await asyncio.wait({working})
        except asyncio.CancelledError as error:
            cancelled = error
    if not working.cancelled():
        working.exception()  # Otherwise asyncio logs that it was never retrieved.
    if cancelled is not None:
        raise cancelled


@method_of(_leaselock.Election)
async def lead_async(
    self: _leaselock.Election, work: Callable[[_leaselock.Guard], Awaitable[T]], *, stop: asyncio.Event | None = None
) -> T | None:
    """Become the leader, await `work(guard)`, and return its result.

    If this process loses the leadership, `work` is cancelled. The call then
    waits to be elected again, and starts `work` anew. The wait to be
    elected has no time limit, whatever the election's `timeout` is.

    To shut down gracefully, pass an `asyncio.Event` as `stop`, and set it.
    A call that waits to be elected then returns None. A leader's `work` is
    not cancelled: it should look at the event, finish what it has begun and
    return. The call then resigns. If the leadership is lost meanwhile, it
    raises `Lost`.

    If the store goes down while the call waits to be elected, the call
    keeps waiting. It logs a warning every 30 to 45 s, depending on `ttl`.
    But if the store has not answered even once, its address may be wrong.
    In that case the call raises `Unavailable` instead of the first warning.
    """
    while True:
        guard = await _campaign(self, stop)
        if guard is None:
            return None
        try:
            guard._enter_block()
            result = await run_async(guard, work(guard))
        except BaseException as error:
            guard._note_exception(error)
            if isinstance(error, GeneratorExit):  # The event loop has ended, so nothing can be awaited.
                guard._abandon()
                raise
            await guard._exit_block(raised=True).start()
            # The work can also raise `Lost` for another lock. That is its own error, and must not
            # start a new term. Nor can there be one after a shutdown or a stop.
            is_own_loss = isinstance(error, Lost) and error.reason != "released" and guard.loss is not None
            if is_own_loss and not (stop and stop.is_set()):
                continue
            raise

        # The work was protected until its end, so an error of the release must not cost its result.
        # `raised=True` suppresses that error.
        await guard._exit_block(raised=True).start()
        return result


async def _campaign(election: _leaselock.Election, stop: asyncio.Event | None) -> _leaselock.Guard | None:
    """Wait until this process is elected. Return None if `stop` is set first."""
    import asyncio

    if stop and stop.is_set():
        return None
    caller = Acquirer.current()

    async def acquire() -> _leaselock.Guard:
        caller.adopt_current_task()
        guard: _leaselock.Guard = await await_acquisition(election, election._acquire(timeout=-1), caller)
        return guard

    if not stop:
        return await acquire()

    campaign = asyncio.ensure_future(acquire())
    stopped = asyncio.ensure_future(stop.wait())
    try:
        try:
            await asyncio.wait({campaign, stopped}, return_when=asyncio.FIRST_COMPLETED)
        except asyncio.CancelledError:
            await _cancel_and_wait(campaign, Cancellation())
            raise
        # A cancelled campaign undoes what it has written, so the process can exit afterwards.
        await _cancel_and_wait(campaign, Cancellation())
    except BaseException:
        # The campaign may have won just then. Nobody gets its guard, so nothing else would release it.
        if not campaign.cancel() and not campaign.cancelled() and campaign.exception() is None:
            election._abandon(campaign.result())
        raise
    finally:
        stopped.cancel()
    return None if campaign.cancelled() else campaign.result()

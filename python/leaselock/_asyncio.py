"""What a task of asyncio does beyond waiting for a call: it leaves a queue, and cancels work whose lease has ended.

A task can be cancelled at every `await`. That must neither leave a lock held that nobody will
release, nor release a lock while work is still running under it.

The work runs in a task of its own. To run it in the caller's task, as `asyncio.timeout` does, looks
simpler but can pay twice. In one task, only `Task.cancelling()` shows that work has swallowed a
cancellation, and on Python 3.11 and 3.12 a `TaskGroup` whose child has failed can leave that count
raised. A payment that had handled such a failure would count as cancelled, and run again.

Functions import asyncio themselves, so that programs without it do not pay for that import.
"""

from __future__ import annotations

from contextvars import ContextVar

from ._caller import Caller, get_if_imported
from ._calls import end_of, outcome_of_async
from ._public_names import keep_first_namespace
from .errors import Lost

TYPE_CHECKING = False
if TYPE_CHECKING:
    import asyncio
    from typing import Any, Awaitable, Callable, TypeVar

    from ._base_store import BaseStore
    from ._lease import Leased
    from ._leaselock import Call

    T = TypeVar("T")

#: How long a cancelled wait may take to leave the queue, in seconds. That needs a few requests. If
#: the store is slower or down, the cancellation goes on, and the queue is left in the background.
WITHDRAWAL_TIMEOUT = 2

#: Inside the work of a batch, the function that has to see a `SystemExit` before it ends the event loop.
ON_EXIT: ContextVar[Callable[[SystemExit], None] | None] = ContextVar("leaselock exit", default=None)


async def await_turn(call: Call[Any], stores: list[BaseStore], names: list[str]) -> Any:
    """Await the outcome of a call that may wait in the queues of these names. If it is cancelled, leave them first.

    A serverless function is frozen as soon as it returns. If its waiter were still in the queue,
    those behind it would wait for a whole TTL, although the lock is free.
    """
    import asyncio

    try:
        return await outcome_of_async(call)
    except asyncio.CancelledError:
        # A second cancellation ends this wait, but not the cleanup. Unlike `asyncio.wait_for`, it
        # starts no task, which the end of `asyncio.run` might not await.
        withdrawals = [end_of(store._handle().flush(name)) for store in stores for name in names]
        if withdrawals:
            await asyncio.wait(withdrawals, timeout=WITHDRAWAL_TIMEOUT)
        raise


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


def _requests_to_cancel(task: asyncio.Task[Any] | None) -> int:
    return 0 if task is None else task.cancelling()


async def run_under(leased: Leased, work: Awaitable[T], cancellation: Cancellation, *, may_outlive_release: bool) -> T:
    """`Guard.run_async`, which notes in `cancellation` when it cancels `work`.

    With `may_outlive_release`, the work goes on if the program gives the lease up itself.
    """
    import asyncio

    try:
        leased.check()
        caller = Caller()
        # This also completes, with None, if the program releases the lease.
        lost = asyncio.ensure_future(leased.lost_async())
    except BaseException:
        if asyncio.iscoroutine(work):
            work.close()  # Otherwise Python warns that it was never awaited.
        elif asyncio.isfuture(work):
            # A task or a `gather` has begun by itself, and would go on without the lease.
            await cancel_and_wait(work, cancellation)
        raise

    async def checked() -> T:
        caller.adopt_current_task()
        try:
            result = await work
        except SystemExit as end:
            # This goes from our task straight out of the event loop, so the work of an enclosing batch never sees it.
            if (on_exit := ON_EXIT.get()) is not None:
                on_exit(end)
            raise
        # Work that does not await cannot be cancelled, and so can outlive the lease. We check here,
        # at the moment when it ends. By the time our caller wakes, the lease may have been released
        # in good order.
        if not (may_outlive_release and leased._is_given_up()):
            leased.check()
        return result

    def cancel_if_lost(_: object) -> None:
        if not lost.cancelled() and lost.result() is not None:
            working.cancel()

    working = asyncio.ensure_future(checked())
    if asyncio.iscoroutine(work):
        # A task that is cancelled before its first step never awaits `work`, and Python would warn of that.
        working.add_done_callback(lambda _: work.close())
    try:
        await asyncio.wait({working, lost}, return_when=asyncio.FIRST_COMPLETED)
        # If the program has released or detached the guard itself, it wants the work to go on.
        if not working.done() and lost.result() is None and may_outlive_release and leased._is_given_up():
            await asyncio.wait({working})
    except GeneratorExit:  # The event loop has ended, so nothing can be awaited.
        working.cancel()
        raise
    except BaseException:
        # Our caller is cancelled, and will release the lock. The work has to end before that.
        # Its cleanup may take long, and must not go on writing if the lease is lost meanwhile.
        lost.add_done_callback(cancel_if_lost)
        await cancel_and_wait(working, cancellation)
        raise
    finally:
        lost.cancel()

    # If the work is still running here, the lease has ended under it.
    if not working.done():
        await cancel_and_wait(working, cancellation)
        try:
            leased.check()
        except Lost as reason:
            raise reason from (None if working.cancelled() else working.exception())
    return working.result()


async def cancel_and_wait(working: asyncio.Future[Any], cancellation: Cancellation) -> None:
    """Cancel `working` and wait for its end, even if this task is cancelled meanwhile.

    The work may still be cleaning up, and needs the lock until it has ended. So a cancellation of
    this task is held back, and raised only then.
    """
    import asyncio
    import contextlib

    # anyio repeats a cancellation at every turn of the loop. If we passed each one on, the work could
    # never await anything in its cleanup, and httpx, for example, would lose its connections.
    scope_of_anyio = get_if_imported("anyio", "CancelScope")
    shield = contextlib.nullcontext() if scope_of_anyio is None else scope_of_anyio(shield=True)

    cancelled = None
    with shield:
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


keep_first_namespace(globals())

"""The class `Election`. It is a `Lock`, so acquiring it is the campaign."""

from __future__ import annotations

from ._asyncio import Cancellation, cancel_and_wait
from ._caller import Caller
from ._calls import Items, wait, wait_async
from ._guard import LockSpec
from ._lock import Lock
from ._public_names import created_by, keep_first_namespace, public
from .errors import Lost

TYPE_CHECKING = False
if TYPE_CHECKING:
    from asyncio import Event
    from typing import Any, Awaitable, Callable, Coroutine, TypeVar, overload

    from ._guard import Guard
    from ._types import Leader

    T = TypeVar("T")


@public
@created_by("an Election", "call store.election(name)", LockSpec)
class Election(Lock):
    """Leader election among several processes, the candidates. Created by
    `Store.election`. It is a `Lock` whose holder is the leader, so
    `with election as guard:` waits until this process is the leader.
    `guard.token` is its term, a number that increases with each new leader.
    """

    __slots__ = ()

    def leader(self) -> Leader | None:
        """Reads the current leader from the store. Returns None if there is none,
        and otherwise a dict with the leader's `term` (its fencing token), `id`,
        `owner` and `payload`. `since` is the time of its election. Owners and
        timestamps have the same format as in `inspect`.
        """
        return wait(self._spec.handle().leader())

    def leader_async(self) -> Coroutine[Any, Any, Leader | None]:
        """`leader` as a coroutine."""
        return wait_async(self._spec.handle().leader())

    def observe(self) -> Items[Leader | None]:
        """Returns an iterator that reports who the leader is, for use with `for`
        or `async for`. It yields the current leader, and yields again whenever
        the leader changes. Each item is a dict or None, like the result of
        `leader`. The iterator raises `Unavailable` if the store does not
        respond for 30 s. If you catch that exception, you can keep using the
        same iterator.
        """
        return Items(self._spec.handle().observe())

    if TYPE_CHECKING:

        @overload
        async def lead_async(self, work: Callable[[Guard], Awaitable[T]], *, stop: None = None) -> T: ...
        @overload
        async def lead_async(self, work: Callable[[Guard], Awaitable[T]], *, stop: Event) -> T | None: ...

    async def lead_async(self, work: Callable[[Guard], Awaitable[T]], *, stop: Event | None = None) -> T | None:
        """Become the leader, await `work(guard)`, and return its result.

        If this process loses the leadership, `work` is cancelled. The call then
        waits to be elected again, and restarts `work`. The wait to be
        elected has no time limit, whatever the election's `timeout` is.

        To shut down gracefully, pass an `asyncio.Event` as `stop`, and set it.
        A call that waits to be elected then returns None. A leader's `work` is
        not cancelled: it should check the event, finish what it has started and
        return. The call then resigns. If the leadership is lost meanwhile, it
        raises `Lost`.

        If the store goes down while the call waits to be elected, the call
        keeps waiting. It logs a warning every 30 to 45 s, depending on `ttl`.
        But if the store has never responded, its address may be wrong.
        In that case the call raises `Unavailable` instead of the first warning.
        """
        while True:
            guard = await self._campaign(stop)
            if guard is None:
                return None
            try:
                guard._enter_block()
                result = await guard.run_async(work(guard))
            except BaseException as error:
                guard._note_exception(error)
                if isinstance(error, GeneratorExit):  # The event loop has ended, so nothing can be awaited.
                    guard._abandon()
                    raise
                await wait_async(guard._exit_block(raised=True))
                # The work can also raise `Lost` for another lock. That is its own error, and must not
                # start a new term. Nor can there be one after a shutdown or a stop.
                is_own_loss = isinstance(error, Lost) and error.reason != "released" and guard.loss is not None
                if is_own_loss and not (stop and stop.is_set()):
                    continue
                raise

            # The work was protected until its end, so an error of the release must not cost its result.
            # `raised=True` suppresses that error.
            await wait_async(guard._exit_block(raised=True))
            return result

    async def _campaign(self, stop: Event | None) -> Guard | None:
        """Wait until this process is elected. Return None if `stop` is set first."""
        import asyncio

        if stop and stop.is_set():
            return None
        caller, acquisition = Caller(), self._acquire(timeout=-1)

        async def acquire() -> Guard:
            caller.adopt_current_task()
            guard: Guard = await acquisition.wait_async()
            return guard

        if not stop:
            return await acquire()

        campaign = asyncio.ensure_future(acquire())
        stopped = asyncio.ensure_future(stop.wait())
        try:
            try:
                await asyncio.wait({campaign, stopped}, return_when=asyncio.FIRST_COMPLETED)
            except asyncio.CancelledError:
                await cancel_and_wait(campaign, Cancellation())
                raise
            # A cancelled campaign undoes what it has written, so the process can exit afterwards.
            await cancel_and_wait(campaign, Cancellation())
        except BaseException:
            acquisition.cancel()  # The campaign may have won just then.
            campaign.cancel()
            raise
        finally:
            stopped.cancel()
        return None if campaign.cancelled() else campaign.result()


keep_first_namespace(globals())

"""`Election`, a subclass of `Lock`. Candidates campaign by acquiring it."""

from __future__ import annotations

from ._asyncio import Cancellation, cancel_and_wait
from ._caller import Caller
from ._calls import Items, wait, wait_async
from ._guard import LockSpec
from ._lease import enclosing_locks, refuse_if_lost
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
    """Elects a leader from several candidate processes.

    Created by `Store.election`. An election is a `Lock` whose holder is the
    leader, so `with election as guard:` waits until this process is elected.
    `guard.token` is the leader's term, a number that increases with each new
    leader.

    After a term that failed or reached `max_hold`, the candidate leaves the
    free lock to the others for 5 seconds by default. If you release the guard
    yourself, call `mark_failed` first, or the term counts as a good one.
    """

    __slots__ = ()

    def leader(self) -> Leader | None:
        """Read the current leader from the store.

        Returns None if there's no leader. Otherwise returns a dict with the
        leader's `term` (its fencing token), `id`, `owner`, `payload` and
        `since` (when it was elected). Owners and timestamps have the same
        format as in `inspect`.
        """
        return wait(self._spec.handle().leader())

    def leader_async(self) -> Coroutine[Any, Any, Leader | None]:
        """Async version of `leader`."""
        return wait_async(self._spec.handle().leader())

    def observe(self) -> Items[Leader | None]:
        """Watch for changes of leader, using `for` or `async for`.

        The returned iterator yields the current leader, and yields again
        whenever the leader changes. Each item is a dict or None, as returned by
        `leader`.

        The iterator raises `Unavailable` if the store doesn't respond for 30 s.
        You can catch the exception and keep using the same iterator.
        """
        return Items(self._spec.handle().observe())

    if TYPE_CHECKING:

        @overload
        async def lead_async(self, work: Callable[[Guard], Awaitable[T]], *, stop: None = None) -> T: ...
        @overload
        async def lead_async(self, work: Callable[[Guard], Awaitable[T]], *, stop: Event) -> T | None: ...

    async def lead_async(self, work: Callable[[Guard], Awaitable[T]], *, stop: Event | None = None) -> T | None:
        """Become the leader, await `work(guard)`, and return its result.

        If this process loses leadership, `work` is cancelled. The call then
        waits to be re-elected, and restarts `work`. It waits indefinitely to be
        elected, ignoring the election's `timeout`.

        To shut down gracefully, pass an `asyncio.Event` as `stop`, and set it:
        - If the call is waiting to be elected, it returns None.
        - If it's the leader, `work` isn't cancelled. `work` should check the
          event, finish what it has started and return, after which the call
          resigns. If leadership is lost in the meantime, the call raises
          `Lost`.

        If the store goes down while the call is waiting to be elected, it keeps
        waiting and logs a warning every 30 to 45 s, depending on `ttl`. But if
        the store has never responded, its address may be wrong, so the call
        raises `Unavailable` instead of logging the first warning.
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
                if isinstance(error, GeneratorExit):  # The event loop has ended, so we can't await anything.
                    guard._abandon()
                    raise
                await wait_async(guard._exit_block(raised=True))
                # Only campaign again if we lost this election's lease. A `Lost` from another lock is just an error in
                # the work. Don't campaign after a shutdown or a stop either.
                is_own_loss = isinstance(error, Lost) and error.reason != "released" and guard.loss is not None
                if is_own_loss and not (stop and stop.is_set()):
                    refuse_if_lost(enclosing_locks())
                    continue
                raise

            # The work was protected until it ended, so a failed release must not discard its result. `raised=True`
            # suppresses the release's error.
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
            # A cancelled campaign undoes its writes. Wait for that, so the process can exit afterwards.
            await cancel_and_wait(campaign, Cancellation())
        except BaseException:
            acquisition.cancel()  # The campaign may have just won.
            campaign.cancel()
            raise
        finally:
            stopped.cancel()
        return None if campaign.cancelled() else campaign.result()


keep_first_namespace(globals())

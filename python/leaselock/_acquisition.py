"""One attempt to acquire a lock, from its call until the program has the guard."""

from __future__ import annotations

from . import _held
from ._asyncio import await_turn
from ._caller import Caller
from ._calls import checked, outcome_of, wait_at_most
from ._greenlets import sleep_of_hub
from ._guard import Guard
from ._leaselock import Failure, hold_during, quoted

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Callable

    from ._leaselock import Call, GuardHandle
    from ._lock_spec import LockSpec
    from ._ownership import GuardRegistry

#: How long a caller waits for a lock that it holds itself before it gets a warning, in seconds. It is not
#: an error, because another thread may still release the lock.
SELF_WAIT_WARNING_DELAY = 1

#: What to do about a wait for a lock that the same thread holds.
SELF_WAIT_ADVICE = "call release() of the earlier guard, or restart the program (the kernel of a notebook)"
#: The same, if another task of the thread holds it. That may also be an earlier cell of a notebook.
BLOCKED_LOOP_ADVICE = (
    "in a coroutine, write `async with` or `await acquire_async()`, because this call blocks the event loop and "
    "with it the task that has the lock; if that task has ended, call release() of its guard"
)

#: The value of `if_busy` with which a lock that stays busy raises `Timeout`.
RAISE = "raise"


class Acquisition:
    """One call of `acquire` or a similar method.

    The hold belongs to the caller that makes this object, and not to the task that awaits it.
    `wait_for`, `gather` and `shield` await a coroutine in a task of their own, which then ends.
    """

    def __init__(self, begin: Callable[[], Call[GuardHandle]], spec: LockSpec, registry: GuardRegistry, if_busy: object) -> None:
        self._spec = spec
        self._registry = registry
        self._if_busy = if_busy
        # This comes first, because an attempt has also failed if its call cannot even be made.
        self._place = registry.note_attempt()
        self._call = begin()
        self._kept_leases = _held.kept_while_waiting(_held.holders_of(spec.names))
        self._guard: Guard | None = None

    def wait(self, is_for_block: bool = False) -> Any:
        """Return the guard, or `if_busy`. After any exception, the caller must `cancel`."""
        hold_during(self._call, self._kept_leases)
        if not wait_at_most(self._call, SELF_WAIT_WARNING_DELAY, sleep_of_hub()):
            self._warn_if_thread_waits_for_itself()
        return self._keep(outcome_of(self._call), is_for_block)

    async def wait_async(self, is_for_block: bool = False) -> Any:
        """`wait` as a coroutine, which cancels by itself.

        It keeps the guard and returns it without an `await` in between. A task that awaited a future for the
        guard could be cancelled after the lock has kept that, and would never receive it.
        """
        import asyncio

        try:
            waiter = Caller()
            # In `create_task(lock.acquire_async())`, the caller may go on and release its locks.
            if self._place.caller.encloses(waiter):
                hold_during(self._call, self._kept_leases)
            warning = asyncio.get_running_loop().call_later(SELF_WAIT_WARNING_DELAY, self._warn_if_task_waits_for_itself, waiter)
            try:
                outcome = await await_turn(self._call, self._spec.stores, self._spec.names)
            finally:
                warning.cancel()
            return self._keep(outcome, is_for_block)
        except BaseException:
            self.cancel()
            raise

    def cancel(self) -> None:
        """Stop waiting, or release the lock as unused. The program does not get the guard, so nothing else would."""
        self._call.cancel()
        if self._guard is not None:
            self._registry.remove(self._guard)
            _held.remove(self._guard)

    def _keep(self, outcome: GuardHandle | Failure, is_for_block: bool) -> Any:
        if isinstance(outcome, Failure) and outcome.kind == "busy" and self._if_busy != RAISE:
            return self._if_busy
        self._guard = Guard(checked(outcome), self._spec)
        self._guard._deliver_to(self._place, is_for_block)
        self._registry.add(self._guard, is_for_block)
        return self._guard

    def _holders_on_thread_of(self, waiter: Caller) -> list[Caller]:
        store = self._spec.stores[0]
        holders = [one for one in _held.holders_of(self._spec.names) if one._store._has_same_records(store)]
        return [one._place.caller for one in holders if one._place.caller.thread == waiter.thread]

    def _warn_if_thread_waits_for_itself(self) -> None:
        # We block the whole thread, so none of its tasks could release the lock either.
        waiter = self._place.caller
        holders = self._holders_on_thread_of(waiter)
        if holders:
            is_other_task = waiter.task is not None and any([holder.task not in (None, waiter.task) for holder in holders])
            # The program has called a method of `Lock`, which has called `wait`.
            self._warn(BLOCKED_LOOP_ADVICE if is_other_task else SELF_WAIT_ADVICE, stacklevel=5)

    def _warn_if_task_waits_for_itself(self, waiter: Caller) -> None:
        # Another task that is still running can release the lock. What remains on this thread is the waiting
        # task, tasks that have finished, and code outside of the event loop.
        holders = self._holders_on_thread_of(waiter)
        if any([holder.id == waiter.id or not holder.is_task or holder.is_finished_task() for holder in holders]):
            self._warn(SELF_WAIT_ADVICE, stacklevel=1)

    def _warn(self, advice: str, stacklevel: int) -> None:
        import warnings

        message = f"this thread waits for {quoted(self._spec.name)}, which it has acquired itself: {advice}"
        warnings.warn(message, RuntimeWarning, stacklevel=stacklevel)

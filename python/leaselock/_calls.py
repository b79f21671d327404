"""Waits for a native `Call` from a thread, a greenlet or an asyncio task.

Also defines `Items`, the iterator returned by `Store.list` and similar
methods, which waits for one call per item.

A call's *outcome* is what the native core returns: a value, a JSON string
or a `Failure`. Its *result* is what the user gets: the value, the parsed
JSON or an exception.

A *cancellation* is an exception injected from outside the running code:
`KeyboardInterrupt`, `CancelledError`, `gevent.Timeout`, or the exception
that Temporal uses to stop a thread. It can arrive at the start of any
function and after any call. Its traceback keeps local variables alive, so
we can't rely on garbage collection to release anything. The whole package
therefore follows this rule:

**If you make a call that can grant a lease, cancel it on any exception
until the user has received that lease.**

Cancelling a call undoes its outcome. The only exception is a release, which
continues in the background if its call is cancelled. `tests/test_cancel.py`
and `tests/test_signals.py` check the rule.

asyncio and json are imported inside functions, so programs that don't use
them don't pay for the imports.
"""

from __future__ import annotations

import weakref
from collections.abc import AsyncIterator, Iterator
from time import monotonic

from . import _threads, errors
from ._caller import sleep_of_hub
from ._leaselock import Failure
from ._public_names import keep_first_namespace, public

TYPE_CHECKING = False
if TYPE_CHECKING:
    import asyncio
    from typing import Any, Callable, NoReturn, TypeVar

    from ._leaselock import Call, ItemsHandle

    T = TypeVar("T")
    R = TypeVar("R")

#: How often a waiting thread lets Python handle signals and exceptions injected by other threads, in seconds.
INTERRUPT_CHECK_INTERVAL = 0.05

#: Bounds on how long a waiting greenlet sleeps between polls, in seconds.
MIN_GREENLET_SLEEP = 0.001
MAX_GREENLET_SLEEP = 0.02

#: How often a task polls its call if there's no thread to wake it, in seconds.
TASK_POLL_INTERVAL = 0.005

FOREVER = float("inf")

#: Failure kinds whose exception class has a different name. The rest map directly, such as `limit_mismatch` to
#: `LimitMismatch`. We use `Timeout` because Python programmers know it from filelock.
EXCEPTION_NAMES = {"busy": "Timeout", "internal": "LeaselockError"}


def wait(call: Call[T]) -> T:
    """Block until `call` completes, and return its result."""
    result: T = result_from(outcome_of(call))
    return result


async def wait_async(call: Call[T]) -> T:
    """Async version of `wait`."""
    result: T = result_from(await outcome_of_async(call))
    return result


async def wait_and_convert(call: Call[T], convert: Callable[[T], R]) -> R:
    return convert(await wait_async(call))


def outcome_of(call: Call[Any]) -> Any:
    try:
        wait_at_most(call, FOREVER, sleep_of_hub())
        return call.outcome()
    except BaseException:
        call.cancel()
        raise


async def outcome_of_async(call: Call[Any]) -> Any:
    try:
        await completion_future(call)
        return call.outcome()
    except BaseException:
        call.cancel()
        raise


def result_from(outcome: Any) -> Any:
    return from_json(outcome) if isinstance(outcome, str) else checked(outcome)


def checked(outcome: T | Failure) -> T:
    """Return `outcome`, or raise the matching exception if it's a `Failure`."""
    if isinstance(outcome, Failure):
        raise exception_for(outcome)
    return outcome


def exception_for(failure: Failure) -> errors.LeaselockError:
    name = EXCEPTION_NAMES.get(failure.kind) or failure.kind.title().replace("_", "")
    exception: errors.LeaselockError = getattr(errors, name)(failure.message)
    # Attributes are pickled with the exception, so they also reach other processes.
    for attribute, text in failure.attributes:
        setattr(exception, attribute, from_json(text))
    return exception


def from_json(text: str) -> Any:
    import json

    return json.loads(text)


def wait_at_most(call: Call[Any], seconds: float, sleep: Callable[[float], object] | None) -> bool:
    """Wait up to about `seconds` for `call`, and return whether it completed.

    `sleep` comes from `sleep_of_hub`. If it's None, the whole thread blocks.
    """
    began = monotonic()
    while not call.wait(INTERRUPT_CHECK_INTERVAL if sleep is None else 0.0):
        waited = monotonic() - began
        if waited >= seconds:
            return False
        _threads.read_unless_readers_run()
        if sleep is not None:
            # The call can't interrupt this sleep. Start with short sleeps to keep latency low for quick calls, then
            # back off so that a long wait uses little CPU.
            sleep(min(max(waited / 10, MIN_GREENLET_SLEEP), MAX_GREENLET_SLEEP))
    return True


def completion_future(call: Call[Any]) -> asyncio.Future[None]:
    """Start `call` in the background, and return a future for its completion."""
    import asyncio

    loop = asyncio.get_running_loop()
    future = loop.create_future()

    def wake(_: object) -> None:
        def complete() -> None:
            unless_completed.clear()
            _set_result(future, None)

        # A closed loop drops `complete` without calling it. The task will then never resume and must not keep a lease,
        # so the weak reference's callback cancels the call. If `complete` does run, it destroys the weak reference
        # first.
        unless_completed = [weakref.ref(complete, lambda _: call.cancel())]
        _call_in_loop(loop, complete)

    if not _threads.watch(call, wake):
        loop.call_soon(_poll_until_done, future)
    return future


def _poll_until_done(future: asyncio.Future[None]) -> None:
    _threads.read_unless_readers_run()
    if not future.done():
        future.get_loop().call_later(TASK_POLL_INTERVAL, _poll_until_done, future)


async def call_in_thread(function: Callable[[T], R], argument: T) -> R:
    """Run `function` on a new thread and await its result.

    `asyncio.to_thread` could leave it waiting for a free thread in the pool.
    """
    import asyncio

    loop = asyncio.get_running_loop()
    future: asyncio.Future[tuple[Any, BaseException | None]] = loop.create_future()

    def run() -> None:
        try:
            _call_in_loop(loop, _set_result, future, (function(argument), None))
        except BaseException as error:
            _call_in_loop(loop, _set_result, future, (None, error))

    _threads.call_back(run)
    value, error = await future
    if error is not None:
        raise error
    result: R = value
    return result


@public
class Items(Iterator["T"], AsyncIterator["T"]):
    """An iterator that supports both `for` and `async for`."""

    # Cancelling a call puts its item back for the next reader. Errors are items too, but must not be put back, so
    # they're raised outside the `try`. An error doesn't end the iterator.

    __slots__ = ("__weakref__", "_handle")

    def __init__(self, handle: ItemsHandle | Failure) -> None:
        self._handle = checked(handle)

    def __next__(self) -> T:
        call = self._handle.next()
        try:
            outcome = outcome_of(call)
            if isinstance(outcome, str):
                item: T = from_json(outcome)
                return item
        except BaseException:
            call.cancel()
            raise
        raise StopIteration() if outcome is None else exception_for(outcome)

    async def __anext__(self) -> T:
        call = self._handle.next()
        try:
            outcome = await outcome_of_async(call)
            if isinstance(outcome, str):
                item: T = from_json(outcome)
                return item
        except BaseException:
            call.cancel()
            raise
        raise StopAsyncIteration() if outcome is None else exception_for(outcome)

    def __reduce__(self) -> NoReturn:
        raise TypeError("a leaselock iterator cannot be pickled or copied: make a list of its items")


def _call_in_loop(loop: asyncio.AbstractEventLoop, function: Callable[..., None], *arguments: Any) -> None:
    try:
        loop.call_soon_threadsafe(function, *arguments)
    except RuntimeError:  # The loop is closed, so there's nobody to notify.
        pass


def _set_result(future: asyncio.Future[T], result: T) -> None:
    if not future.done():  # Its task may have been cancelled.
        future.set_result(result)


keep_first_namespace(globals())

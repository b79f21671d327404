"""Waits for a `Call` of the native core: in a thread, in a greenlet, or in a task of asyncio.

`Items`, the iterator of `Store.list` and similar methods, waits in this way for each of its items.

The *outcome* of a call is what the core returns: a value, JSON text, or a `Failure`. Its *result* is
what the program gets: the value, the parsed JSON, or an exception.

A *cancellation* is an exception that the code did not cause: `KeyboardInterrupt`, `CancelledError`,
`gevent.Timeout`, or the one with which Temporal stops a thread. It can come at the start of any
function and after any call. Its traceback keeps the variables of those functions alive, so nothing is
released merely by being dropped. Hence the rule of this package:

**Whoever makes a call that can grant a lease cancels it after any exception, until the program has that
lease.** Cancelling undoes the outcome. `tests/test_cancel.py` and `tests/test_signals.py` check this. Only
a release cannot be called off: cancelling its call lets it go on in the background.

Functions import asyncio and json themselves, so that programs without them do not pay for those imports.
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

#: How often a waiting thread lets Python handle signals and the exceptions of other threads, in seconds.
INTERRUPT_CHECK_INTERVAL = 0.05

#: The bounds of one sleep of a waiting greenlet, in seconds.
MIN_GREENLET_SLEEP = 0.001
MAX_GREENLET_SLEEP = 0.02

#: How often a task looks at its call if no thread can wake it, in seconds.
TASK_POLL_INTERVAL = 0.005

FOREVER = float("inf")

#: Every other kind of failure has the class of its name, as `limit_mismatch` has `LimitMismatch`.
#: Python programmers know the name `Timeout` from filelock.
EXCEPTION_NAMES = {"busy": "Timeout", "internal": "LeaselockError"}


def wait(call: Call[T]) -> T:
    """Block until `call` is over, and return its result."""
    result: T = result_from(outcome_of(call))
    return result


async def wait_async(call: Call[T]) -> T:
    """`wait` as a coroutine."""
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
        await end_of(call)
        return call.outcome()
    except BaseException:
        call.cancel()
        raise


def result_from(outcome: Any) -> Any:
    return from_json(outcome) if isinstance(outcome, str) else checked(outcome)


def checked(outcome: T | Failure) -> T:
    """Raise the exception for `outcome` if it is a failure, and return it otherwise."""
    if isinstance(outcome, Failure):
        raise exception_for(outcome)
    return outcome


def exception_for(failure: Failure) -> errors.LeaselockError:
    name = EXCEPTION_NAMES.get(failure.kind) or failure.kind.title().replace("_", "")
    exception: errors.LeaselockError = getattr(errors, name)(failure.message)
    # Python pickles these along, so they reach other processes.
    for attribute, text in failure.attributes:
        setattr(exception, attribute, from_json(text))
    return exception


def from_json(text: str) -> Any:
    import json

    return json.loads(text)


def wait_at_most(call: Call[Any], seconds: float, sleep: Callable[[float], object] | None) -> bool:
    """Say whether `call` is over within about that time. Without the `sleep` of a hub, this blocks the whole thread."""
    began = monotonic()
    while not call.wait(INTERRUPT_CHECK_INTERVAL if sleep is None else 0.0):
        waited = monotonic() - began
        if waited >= seconds:
            return False
        _threads.read_unless_readers_run()
        if sleep is not None:
            # The call cannot end this sleep. So we begin with short ones, which keep a quick call
            # quick, and lengthen them so that a long wait costs little processor time.
            sleep(min(max(waited / 10, MIN_GREENLET_SLEEP), MAX_GREENLET_SLEEP))
    return True


def end_of(call: Call[Any]) -> asyncio.Future[None]:
    """Begin `call` in the background. The future is done when the call is over."""
    import asyncio

    loop = asyncio.get_running_loop()
    future = loop.create_future()

    def wake(_: object) -> None:
        def complete() -> None:
            unless_completed.clear()
            _set_result(future, None)

        # A closed loop drops `complete` without calling it. The task will never go on, and must not keep a
        # lease, so this weak reference then cancels the call. Calling `complete` destroys the reference first.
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
    """Await `function` on a new thread. With `asyncio.to_thread`, it could wait for a place in a pool."""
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
    """An iterator for `for` and for `async for`."""

    # Cancelling a call puts its item back for the next reader. An error is an item too, and must not
    # be put back, so it is raised outside of the `try`. It does not end the iterator.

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
    except RuntimeError:  # The loop is closed, so nobody is left to be told.
        pass


def _set_result(future: asyncio.Future[T], result: T) -> None:
    if not future.done():  # Its task may have been cancelled.
        future.set_result(result)


keep_first_namespace(globals())

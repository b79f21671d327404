"""Checks that the work under a lock or key has really finished when its function returns.

A function can return before its work is done: it may return a future, a generator or an uncalled function, or catch a
cancellation and give up. Recording that as a success would skip the work forever. We wait for the remaining work where
we can, and raise an exception where we can't.
"""

from __future__ import annotations

import collections
import functools
import itertools

from ._arguments import DICTS
from ._asyncio import shield_from_anyio
from ._caller import get_if_imported
from ._unstored import Unstored

TYPE_CHECKING = False
if TYPE_CHECKING:
    from concurrent.futures import Future
    from typing import Any, Callable, Iterable, Iterator, TypeVar

    from ._asyncio import Cancellation

    T = TypeVar("T")

#: For work under a lock, how many members to examine at each end of a collection in its result.
MEMBERS_AT_EACH_END = 100
#: The total number of values to examine. Without this cap, we'd examine every row of a result made up of many small
#: batches.
MOST_PARTS = 5000


def refuse_unfinished(result: T) -> T:
    """Return `result`, or raise `TypeError` if it's a coroutine or generator whose body has yet to run.

    This happens when another decorator hides that a function is `async` or contains `yield`. The body would run without
    the lock, or `Once` would record it as done although it never ran.
    """
    # Fast path: most results are plain data, and importing `inspect` would double the first call's latency.
    if _is_plain_data(result):
        return result

    import inspect

    # Allow generator expressions. They're only lazy results: the body of the function that created one has run.
    is_generator = (
        inspect.isgenerator(result)
        and not _is_generator_expression(result)
        and inspect.getgeneratorstate(result) == inspect.GEN_CREATED
    )
    if is_generator or inspect.isasyncgen(result):
        raise TypeError(
            "the work returned a generator, which would run after the lease ends: use a with block in the generator"
        )
    if _wraps_generator(result):
        raise TypeError(
            "the work is a generator wrapped by contextmanager or asynccontextmanager, so it and its caller's block "
            "would run after the lease ends: use a with block in the generator"
        )
    if inspect.iscoroutine(result):
        result.close()  # Otherwise Python also warns that it was never awaited.
        raise TypeError(
            "the work returned a coroutine, which would run after the lease ends: "
            "decorate the async function directly, or use the async API"
        )
    return result


def refuse_running(result: T) -> T:
    """Return the `result` of work under a lock, or raise `TypeError` if some work would continue after the release.

    Large results are only sampled, because examining every cell of a table would hold the lock for seconds.
    """
    refuse_unfinished(result)
    for part in itertools.islice(_parts_of(result, _both_ends_of), MOST_PARTS):
        if _outlives_lock(part):
            raise TypeError(
                f"the work returned a {type(part).__name__} that would run after the lease ends: inside the work, wait "
                "for futures, threads and processes, and turn generators and maps into lists. If it is meant to "
                "run without the lock, use a with block instead of the decorator"
            )
    return result


def refuse_pending(result: T) -> T:
    """Return `result`, or raise `TypeError` if it shows that part of the work may not have happened yet."""
    refuse_unfinished(result)
    if hasattr(type(result), "__await__") or _is_thread_future(result):
        if _is_thread_future(result):
            result.cancel()  # type: ignore[attr-defined]
        raise TypeError(
            "the work returned something that has yet to be awaited, so it does not count as done: "
            "wait for it inside the work, or use run_async"
        )
    if _is_function(result):
        raise TypeError(
            "the work returned a function that it has not called, so it does not count as done: "
            "call the function inside the work, or return nothing"
        )

    # Examine everything. A sample could miss a failed future, which would then be recorded as a success.
    for part in _parts_of(result):
        if _is_pending(part):
            raise TypeError(
                f"the work returned a {type(part).__name__} that has not run to completion, so it does not count as "
                "done, and the next call will run it again: inside the work, wait for futures, coroutines, "
                "threads and processes, and turn generators into lists"
            )
    return result


class Items:
    """The items of a consumed iterator.

    Each loop yields all of them, so the caller still gets them after `encode` has iterated.
    """

    def __init__(self, items: list[Any]) -> None:
        self._items = items
        self._rest = iter(items)

    def __iter__(self) -> Iterator[Any]:
        return iter(self._items)

    def __next__(self) -> Any:
        return next(self._rest)


def run_to_end(result: Any) -> Any:
    """If `result` is a lazy iterator, consume it now, so that any exception counts as a failure of the work."""
    return Items(refuse_pending(list(result))) if _is_lazy(result) else result


async def finished_result(answer: Any, cancellation: Cancellation, consume: Callable[[Any], Any]) -> Any:
    """Await `answer`, the return value of the work function, and return the final result.

    If the work returns a coroutine or future instead of awaiting it, the work isn't done until that completes too. The
    final result is passed through `consume` before it's checked.
    """
    import asyncio
    import inspect

    is_awaitable = hasattr(type(answer), "__await__")
    while is_awaitable or _is_thread_future(answer):
        if is_awaitable:
            answer = await answer
            # Returning after a cancellation doesn't prove that the work finished. It may just have given up.
            if cancellation.has_reached_work():
                raise asyncio.CancelledError
        else:
            answer = await _result_of_thread(answer)
        # Keep awaiting only futures and coroutines. Other awaitables can be results, like some database libraries'
        # rows.
        is_awaitable = asyncio.isfuture(answer) or inspect.iscoroutine(answer)
    # The loop has just accepted this awaitable as the result, so skip `refuse_pending`, which would reject it.
    if hasattr(type(answer), "__await__"):
        return answer
    return refuse_pending(consume(answer))


async def _result_of_thread(future: Future[T]) -> T:
    """Await an executor's future. Cancellation ends the wait only if the future hasn't started running.

    Once it has started, nothing can stop it, so we hold the key until we know the outcome. `run_under` raises the
    cancellation afterwards.
    """
    import asyncio
    import contextlib

    waiting = asyncio.wrap_future(future)
    with contextlib.suppress(asyncio.CancelledError):
        await asyncio.wait({waiting})
    future.cancel()
    while not waiting.done():
        with shield_from_anyio(), contextlib.suppress(asyncio.CancelledError):
            await asyncio.wait({waiting})
    return waiting.result()


def _parts_of(result: Any, members_of: Callable[[Iterable[Any]], list[Any]] = list) -> Iterator[Any]:
    """Yield `result` and the members of all collections nested in it, breadth first.

    Work that starts several tasks usually returns them in a list, or as the keys of a dict.
    """
    dict_views: tuple[type, ...] = (type({}.keys()), type({}.values()), type({}.items()))
    collection_types: tuple[type[Iterable[Any]], ...] = (
        list,
        tuple,
        set,
        frozenset,
        collections.deque,
        *DICTS,
        *dict_views,
    )

    yield result
    parts = [result]
    # Track visited collections, because one can contain itself.
    entered = set()
    # `parts` grows during the loop, which visits the new members too.
    for part in parts:
        if isinstance(part, collection_types) and not isinstance(part, Unstored) and id(part) not in entered:
            entered.add(id(part))
            members = members_of(part)
            if isinstance(part, DICTS):
                members += members_of(part.values())
            parts += members
            yield from members


def _both_ends_of(collection: Iterable[Any]) -> list[Any]:
    # Copy in a single step. An iterator would raise if another thread modified the dict, set or deque meanwhile.
    members = collection if type(collection) is list else list(collection)
    if len(members) <= 2 * MEMBERS_AT_EACH_END:
        return members.copy()
    return members[:MEMBERS_AT_EACH_END] + members[-MEMBERS_AT_EACH_END:]


def _is_instance(value: Any, module: str, name: str) -> bool:
    return isinstance(value, get_if_imported(module, name) or ())


def _is_thread_future(value: Any) -> bool:
    return _is_instance(value, "concurrent.futures", "Future")


def _is_future(value: Any) -> bool:
    return _is_thread_future(value) or hasattr(type(value), "_asyncio_future_blocking")


def _is_function(value: Any) -> bool:
    """Return True for a function or method. Other callables, such as models and Flask responses, are results."""
    if not callable(value):
        return False

    import inspect

    return inspect.isroutine(value) or isinstance(value, functools.partial)


def _is_plain_data(value: Any) -> bool:
    return value is None or isinstance(value, (str, bytes, int, float, list, tuple, dict))


def _wraps_generator(value: Any) -> bool:
    """Return True if `value` came from a `contextmanager` or `asynccontextmanager` function, whose body hasn't run."""
    return type(value).__module__ == "contextlib" and hasattr(value, "gen")


def _outlives_lock(value: Any) -> bool:
    """Like `_is_pending`, but only checks whether something has yet to run, because a lock records no success."""
    if _is_plain_data(value):
        return False
    if _is_future(value):
        return not value.done()
    if _is_instance(value, "multiprocessing.pool", "AsyncResult"):
        return not value.ready()
    # Allow these, because they're common ways to return rows that have already been read.
    if isinstance(value, (zip, enumerate)) or _is_generator_expression(value):
        return False
    return _is_pending(value)


def _is_generator_expression(value: Any) -> bool:
    import inspect

    return inspect.isgenerator(value) and value.gi_code.co_name == "<genexpr>"


def _is_pending(value: Any) -> bool:
    """Return True if `value` is still running, is a future that hasn't succeeded, or runs code only on demand."""
    if _is_plain_data(value):
        return False

    import inspect

    if _is_future(value):
        return not value.done() or value.cancelled() or value.exception() is not None
    if inspect.isgenerator(value):
        return inspect.getgeneratorstate(value) != inspect.GEN_CLOSED
    if inspect.iscoroutine(value):
        return inspect.getcoroutinestate(value) != inspect.CORO_CLOSED
    if _is_instance(value, "multiprocessing.pool", "AsyncResult"):
        return not (value.ready() and value.successful())
    if _is_instance(value, "subprocess", "Popen"):
        return value.poll() is None
    if _is_instance(value, "asyncio.subprocess", "Process"):
        return value.returncode is None
    if _is_instance(value, "threading", "Thread"):
        return bool(value.ident is None or value.is_alive())
    if _is_instance(value, "multiprocessing.process", "BaseProcess"):
        try:
            return value.exitcode is None
        except ValueError:  # The process object has been closed.
            return False
    return _is_lazy(value) or inspect.isasyncgen(value) or _wraps_generator(value)


def _is_lazy(value: Any) -> bool:
    """Return True if `value` is an iterator that defers work. A database cursor or an open file counts as a result."""
    import inspect

    return (
        inspect.isgenerator(value)
        or isinstance(value, (map, filter, zip, enumerate))
        or type(value).__module__ == "itertools"
        or _is_instance(value, "multiprocessing.pool", "IMapIterator")
    )

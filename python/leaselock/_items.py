"""The iterator of `Store.list`, `Election.observe` and similar methods."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator

from ._calls import checked, exception_for, from_json, outcome_of, outcome_of_async
from ._help import public
from ._reload import keep_first_namespace

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import NoReturn, TypeVar

    from ._leaselock import Failure, ItemsHandle

    T = TypeVar("T")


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
        raise TypeError("an iterator of leaselock cannot be pickled or copied: make a list of its items")


keep_first_namespace(globals())

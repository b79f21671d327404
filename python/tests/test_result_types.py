"""Work is rejected before it runs if, and only if, its declared return type can't be stored."""

import asyncio
import collections
import dataclasses
import datetime
import enum
import functools
import numbers
from collections.abc import Awaitable, Mapping, Sequence
from decimal import Decimal
from typing import Annotated, Any, Literal, NamedTuple, NewType, Optional, Protocol, TypedDict, TypeVar, Union

import pytest

import leaselock


@dataclasses.dataclass
class Receipt:
    id: int


class Pair(NamedTuple):
    one: int


class Plan(enum.Enum):
    BASIC = "basic"


class Status(str, enum.Enum):
    PAID = "paid"


class Dated(TypedDict):
    at: "datetime.date"


class PerhapsDated(TypedDict, total=False):
    at: datetime.date


class Tree(TypedDict):
    children: list["Tree"]


class Sized(Protocol):
    def __len__(self) -> int: ...


class Mixin:
    pass


class Row(Mixin, dict):
    pass


UNSTORABLE = [
    *(Receipt, Decimal, bytes, set, tuple, tuple[int, int], Pair, Plan, Dated, datetime.datetime),
    *(Optional[Receipt], Union[Receipt, bytes], list[Receipt], Sequence[Receipt], dict[str, list[Decimal]]),
    *(dict[int, str], Annotated[Receipt, "paid"], NewType("Cents", Decimal), Awaitable[Receipt]),
    *("Receipt", "'Receipt'", "Optional[Receipt]", list["Receipt"], Optional["Receipt"]),
]

MAYBE_STORABLE = [
    *(None, int, float, bool, str, dict, list, object, Any, Status, Tree, Sized, Mixin, enum.Enum, numbers.Number),
    *(Optional[int], Union[Receipt, dict], dict[str, Any], dict[Any, int], dict[Status, int], Mapping[str, int]),
    *(collections.OrderedDict, Sequence[int], Literal["Receipt"], Annotated[int, Receipt], TypeVar("T")),
    *(Awaitable[int], asyncio.Future, "dict", "Unknown", "list[Unknown]", "not Python at all", 7),
    PerhapsDated,
]


def returning(kind):
    def work():
        return 7

    work.__annotations__["return"] = kind
    return work


@pytest.fixture
def once():
    return leaselock.open("memory:///").once("pay/1")


def refusal():
    return pytest.raises(TypeError, match="pass encode and decode")


@pytest.mark.parametrize("kind", UNSTORABLE, ids=str)
def test_result_that_cannot_be_stored_is_refused_before_the_work(once, kind):
    with refusal():
        once(returning(kind))
    with refusal():
        once.run(returning(kind))
    assert once.inspect()["state"] == "absent"


@pytest.mark.parametrize("kind", MAYBE_STORABLE, ids=str)
def test_result_that_may_be_storable_is_accepted(once, kind):
    assert once(returning(kind))() == 7


def test_every_form_of_work_is_looked_at(once, store):
    class Till:
        def pay(self) -> Receipt: ...

        def __call__(self) -> Receipt: ...

    class Local:
        pass

    def local() -> "Local":
        return Local()

    async def pay() -> Receipt: ...

    for work in [Till().pay, Till(), functools.partial(Till.pay, None), store.lock("x")(Till().pay), local]:
        with refusal():
            once.run(work)
    with refusal():
        once(pay)
    with refusal():
        asyncio.run(once.run_async(pay))


def test_class_that_is_defined_after_the_function_is_refused_at_the_call(once):
    @once
    def pay() -> "Later":
        return Later()

    class Later:
        pass

    with refusal():
        pay()
    assert once.inspect()["state"] == "absent"


def test_result_that_is_converted_or_not_stored_is_accepted(store):
    def pay(order=1) -> Receipt:
        return Receipt(order)

    @functools.wraps(pay)
    def as_dict():
        return dataclasses.asdict(pay())

    assert store.once("a", encode=lambda receipt: receipt.id, decode=Receipt).run(pay) == Receipt(1)
    assert store.once("b").run(as_dict) == {"id": 1}
    assert store.each("c").run([1], pay)["done"] == 1

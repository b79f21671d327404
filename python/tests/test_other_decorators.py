"""Our decorators above and below those of others."""

import asyncio
import functools

import pytest
from conftest import unix_only

import leaselock


def with_session(function):
    @functools.wraps(function)
    def wrapper(*arguments, **named):
        return function("session", *arguments, **named)

    return wrapper


def traced(function):
    @functools.wraps(function)
    def wrapper(*arguments, **named):
        return function(*arguments, **named)

    return wrapper


@pytest.fixture
def store():
    return leaselock.open("memory:///")


@pytest.fixture(params=["once", "lock"])
def by_order(request, store):
    return getattr(store, request.param)("pay/{order}")


def refusal():
    return pytest.raises(TypeError, match="pass order by name")


def pay(session, order, cents=999):
    return order


class Till:
    @with_session
    def __call__(self, session, order, cents=999): ...


SHIFTED = {
    "function": with_session(pay),
    "two wrappers": traced(with_session(pay)),
    "positional only": with_session(lambda session, order, cents=999, /: None),
    "any number": with_session(lambda session, order, *cents: None),
    "partial of a wrapper": functools.partial(with_session(pay)),
    "partial as a wrapper": functools.update_wrapper(functools.partial(pay, "session"), pay),
    "method": Till().__call__,
    "object": Till(),
    "below another of ours": leaselock.open("memory:///").lock("other")(with_session(pay)),
}


@pytest.mark.parametrize("form", SHIFTED)
def test_name_is_not_made_from_a_shifted_argument(store, by_order, form):
    with refusal():
        by_order(SHIFTED[form])(1, 500)
    assert list(store.names()) == []


def test_name_of_a_coroutine_is_not_made_from_a_shifted_argument(store, by_order):
    async def pay(session, order, cents=999): ...

    @by_order
    @functools.wraps(pay)
    async def wrapper(*arguments):
        await pay("session", *arguments)

    with refusal():
        asyncio.run(wrapper(1, 500))
    assert list(store.names()) == []


def test_every_field_of_every_name_counts(store):
    with refusal():
        store.lock_all(["a", "b/{cents}/{order.real}"])(traced(lambda order, note="", *, cents: None))(1, cents=5)


def test_calls_that_leave_no_doubt_pass_a_wrapper(store, by_order):
    decorated = by_order(traced(lambda order, cents=999, *, note="", **more: order))

    assert [decorated(order=1), decorated(2, 500), decorated(3, cents=500)] == [1, 2, 3]
    assert by_order(traced(lambda order, guard=None: order))(4) == 4
    assert by_order(traced(lambda user, order, cents=999: order))("ana", order=5) == 5
    assert sorted(store.names()) == [f"pay/{order}" for order in range(1, 6)]
    assert store.lock("fixed")(with_session(pay))(6) == 6


def test_our_decorator_works_below_others_and_above_our_own(store, by_order):
    assert with_session(by_order(pay))(1) == 1
    assert by_order(store.lock("a/{order}")(store.once("b/{order}")(pay)))("session", 2) == 2
    assert sorted(store.names()) == ["a/2", "b/2", "pay/1", "pay/2"]


@unix_only
def test_route_of_fastapi_above_once_charges_once(store):
    import fastapi
    import httpx
    import pydantic

    class Payment(pydantic.BaseModel):
        cents: int

    app, charges = fastapi.FastAPI(), []

    @app.post("/pay/{order}")
    @store.once("pay/{order}")
    def pay(guard: leaselock.Run, order: int, payment: Payment, note: str = "") -> str:
        charges.append((order, payment.cents))
        return guard.key

    async def post(order):
        async with httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://127.0.0.1") as client:
            return (await client.post(f"/pay/{order}", json={"cents": 500})).json()

    assert [asyncio.run(post(order)) for order in (1, 1, 2)] == ["pay/1", "pay/1", "pay/2"]
    assert charges == [(1, 500), (2, 500)]

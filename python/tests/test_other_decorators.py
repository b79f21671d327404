"""Our decorators, stacked above and below third-party ones."""

import asyncio
import contextlib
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


@contextlib.contextmanager
def timed():
    yield


@pytest.fixture
def store():
    return leaselock.open("memory:///")


@pytest.fixture(params=["once", "lock"])
def by_order(request, store):
    return getattr(store, request.param)("pay/{order}")


def refusal():
    return pytest.raises(TypeError, match="pass order by name, .* with block")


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
    "below contextlib": timed()(with_session(pay)),
    "above contextlib": with_session(timed()(pay)),
    "field with a default": with_session(lambda session, cents, order=7: None),
    "cls that is no class": with_session(lambda session, cls, order=7: None),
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


def test_call_without_positional_arguments_may_leave_a_field_to_its_default(store, by_order):
    assert by_order(traced(lambda cents=999, order=1: order))(cents=5) == 1
    assert by_order(traced(lambda user, cents=999, *, order=2: order))("ana") == 2
    assert sorted(store.names()) == ["pay/1", "pay/2"]


@pytest.mark.parametrize("tool", ["once", "lock"])
def test_object_of_a_method_is_never_in_doubt(store, tool):
    named = getattr(store, tool)

    class Account:
        id = 7

        @named("sync/{self.id}")
        @traced
        def sync(self, full=False, tries=1): ...

        @classmethod
        @named("audit/{cls.id}")
        @traced
        def audit(cls, full=False): ...

        @named("pay/{self.id}/{order}")
        @traced
        def pay(self, order=1, cents=999): ...

    Account().sync()
    Account().sync(True)
    Account.audit()
    Account().pay()
    with refusal():
        Account().pay(2)
    assert sorted(store.names()) == ["audit/7", "pay/7/1", "sync/7"]


def test_wrappers_of_contextlib_are_not_in_doubt(store, by_order):
    @contextlib.asynccontextmanager
    async def timed_async():
        yield

    @timed_async()
    async def pay_async(order, cents=999): ...

    class TimedTill:
        @timed()
        def __call__(self, order, cents=999): ...

    by_order(timed()(pay))("session", 1)
    asyncio.run(by_order(pay_async)(2))
    by_order(TimedTill())(3)
    assert sorted(store.names()) == ["pay/1", "pay/2", "pay/3"]


def test_fingerprint_is_not_made_from_a_shifted_argument(store):
    once = store.once("pay/{order}", fingerprint=lambda session, cents, order: cents)

    def pay(session, cents=999, *, order):
        return cents

    with pytest.raises(TypeError, match="fingerprint .* pass the arguments by name"):
        once(with_session(pay))(500, order=1)
    assert list(store.names()) == []

    assert once(traced(pay))("session", 500, order=1) == 500
    assert once(traced(pay))(session="session", order=2) == 999
    assert once(timed()(pay))("session", order=3) == 999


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

"""`Once.run` passes `guard` only if the call would otherwise lack that argument."""

import asyncio
import functools
from unittest import mock

import pytest
import tenacity

import leaselock


def first(guard, table):
    return [guard.key, table]


def last(table, *, guard):
    return [guard.key, table]


def with_default(guard, table="customers"):
    return [guard.key, table]


class Loader:
    def __call__(self, guard, table):
        return [guard.key, table]


def supplying_guard(work):
    @functools.wraps(work)
    def wrapper(*arguments):
        return work("the decorator's", *arguments)

    return wrapper


class RemoteMethod:
    """Like a method of `xmlrpc.client.ServerProxy`, has every attribute."""

    def __getattr__(self, name):
        return RemoteMethod()

    def __call__(self, table):
        return table


@pytest.mark.parametrize(
    ("work", "arguments", "named"),
    [
        (first, ["orders"], {}),
        (first, [], {"table": "orders"}),
        (last, ["orders"], {}),
        (with_default, [], {"table": "orders"}),
        (lambda guard: first(guard, "orders"), [], {}),
        (functools.partial(first, table="orders"), [], {}),
        (Loader(), ["orders"], {}),
        (Loader().__call__, ["orders"], {}),
        (tenacity.retry(stop=tenacity.stop_after_attempt(1))(first), ["orders"], {}),
    ],
)
def test_work_that_lacks_its_guard_gets_the_run(store, work, arguments, named):
    assert store.once("load").run(work, *arguments, **named) == ["load", "orders"]


def test_async_work_gets_the_run(store):
    async def load(guard, table):
        return [type(guard).__name__, table]

    job = store.once_per("load", "3650d", timezone="UTC")
    assert asyncio.run(job.run_async(load, "orders")) == ["ScheduledRun", "orders"]


def test_generator_with_encode_gets_the_run(store):
    def rows(guard):
        yield guard.key

    assert list(store.once("load", encode=list, decode=list).run(rows)) == ["load"]


def test_fingerprint_gets_only_the_callers_arguments(store):
    once = store.once("load", fingerprint=lambda table: table)
    once.run(first, "orders")

    with pytest.raises(leaselock.FingerprintMismatch):
        once.run(first, "customers")


@pytest.mark.parametrize(
    ("work", "arguments", "named", "result"),
    [
        (lambda guard, table: guard, ["mine", "orders"], {}, "mine"),
        (lambda guard, table="orders": guard, ["mine"], {}, "mine"),
        (lambda table, *, guard: guard, ["orders"], {"guard": "mine"}, "mine"),
        (lambda table, guard=None: guard, ["orders"], {}, None),
        (lambda **named: named, [], {}, {}),
        (functools.partial(lambda guard: guard, guard="mine"), [], {}, "mine"),
        (supplying_guard(lambda guard, table: guard), ["orders"], {}, "the decorator's"),
        (RemoteMethod(), ["orders"], {}, "orders"),
        (mock.Mock(return_value=7), [], {}, 7),
        (max, [1, 2], {}, 2),
    ],
    ids=lambda _: "",
)
def test_call_that_is_complete_is_left_alone(store, work, arguments, named, result):
    assert store.once("load").run(work, *arguments, **named) == result


def test_work_under_a_locks_decorator_gets_that_locks_guard(store):
    assert store.once("load").run(store.lock("vendor")(lambda guard: guard.name)) == "vendor"

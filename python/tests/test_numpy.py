"""NumPy scalars as results. Sums and counts in NumPy or pandas look like plain numbers, but are NumPy scalars."""

import asyncio

import numpy as np
import pytest

import leaselock

PLAIN_VALUES = [
    (np.arange(5).sum(), 10),
    (np.int8(-7), -7),
    (np.uint64(2**64 - 1), 2**64 - 1),
    (np.arange(5).any(), True),
    (np.float16(0.5), 0.5),
    (np.float32(0.1), 0.10000000149011612),
    (np.float64(0.1), 0.1),
    (np.str_("a"), "a"),
    ({"rows": [np.int64(1), {np.str_("ok"): np.False_}]}, {"rows": [1, {"ok": False}]}),
]

OTHER_CLASSES = [np.timedelta64(5, "ns"), np.datetime64(5, "ns"), np.complex64(1), np.bytes_(b"a"), np.array([1])]


def never():
    raise AssertionError("the work must not run")


def declared_to_return(value):
    def work() -> type(value):
        return value

    return work


@pytest.fixture
def store():
    return leaselock.open("memory:///")


@pytest.mark.parametrize(("value", "plain"), PLAIN_VALUES, ids=repr)
def test_scalar_is_stored_as_the_plain_value_that_it_equals(store, value, plain):
    assert store.once("blocking").run(declared_to_return(value)) == plain
    assert repr(asyncio.run(store.once("asyncio").run_async(asyncio.sleep, 0, value))) == repr(plain)
    for key in ["blocking", "asyncio"]:
        assert repr(store.once(key).run(never)) == repr(plain)


def test_longdouble_is_stored_if_it_equals_a_float(store):
    store.once("x").run(lambda: np.longdouble(2))
    assert repr(store.once("x").run(never)) == "2.0"


def test_encoder_may_return_scalars(store):
    once = store.once("x", encode=list, decode=np.array)
    once.run(np.arange, 3)
    assert once.run(never).tolist() == [0, 1, 2]


@pytest.mark.parametrize("value", [np.float32("nan"), np.float64("inf"), *OTHER_CLASSES], ids=repr)
def test_value_that_equals_nothing_in_json_is_not_stored(store, value):
    with pytest.raises(leaselock.ResultMissing):
        store.once("x").run(lambda: value)


@pytest.mark.parametrize("value", [*OTHER_CLASSES, np.longdouble(2)], ids=repr)
def test_annotation_with_another_class_is_refused_before_the_work(store, value):
    with pytest.raises(TypeError, match="pass encode and decode"):
        store.once("x").run(declared_to_return(value))

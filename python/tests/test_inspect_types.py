"""The types of `inspect`, `show` and `forget` have the keys that their results really have."""

import typing

import pytest

import leaselock
from leaselock import status


def assert_fits(value, kind):
    if typing.is_typeddict(kind):
        assert kind.__required_keys__ <= value.keys() <= typing.get_type_hints(kind).keys(), kind
        for key, part in value.items():
            assert_fits(part, typing.get_type_hints(kind)[key])
    elif isinstance(value, list) and typing.get_origin(kind) is list:
        for item in value:
            assert_fits(item, *typing.get_args(kind))
    elif isinstance(value, (dict, list)) and type(None) in typing.get_args(kind):
        assert_fits(value, typing.get_args(kind)[0])


def test_results_fit_their_types(store):
    job = store.once_per("job", "3650d", timezone="UTC")
    job.run(lambda: 7)
    assert_fits(job.inspect(), status.LockInfo)

    with store.semaphore("pool", 2):
        assert_fits(store.semaphore("pool", 2).inspect(), status.LockInfo)

    lock = leaselock.Quorum([leaselock.open(f"memory:///{name}") for name in "xyz"]).lock("a")
    with lock:
        assert_fits(lock.inspect(), status.QuorumInfo)


def test_views_and_repairs_fit_their_types(store):
    store.once_per("night/load", "3650d", timezone="UTC").run(lambda guard: guard.set_cursor("100"))
    with pytest.raises(leaselock.ItemsFailed):
        store.each("night/sales", keep_output=True).run(["1", "x"], int)

    for name in ["night", "night/load", "night/sales", "night/sales/x"]:
        assert_fits(store.show(name), status.View)
    assert_fits(store.forget("night/", max_keys=3), status.RepairReport)


def test_view_has_the_fields_of_a_lock_and_a_batch():
    fields = typing.get_type_hints(status.View)
    for kind in [status.LockInfo, status.BatchInfo]:
        assert typing.get_type_hints(kind).items() <= fields.items()

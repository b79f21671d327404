"""The types of `inspect` have the keys that its results really have."""

import typing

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
    elif isinstance(value, dict) and kind is not typing.Any:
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

"""Work under `once` that has returned is recorded, whatever has become of its lease or its store object."""

import asyncio
from concurrent.futures import ThreadPoolExecutor

import pytest

import leaselock
from conftest import eventually


def ran_twice():
    pytest.fail("the work ran twice")


def test_work_that_outlives_its_lease_is_not_repeated_by_a_waiting_thread(store):
    run = store.once("k", ttl=600, max_hold=1).start()
    with ThreadPoolExecutor(1) as threads:
        retry = threads.submit(store.once("k").run, ran_twice)
        eventually("the end of the lease", lambda: not run.is_held)
        run.finish("receipt")
        assert retry.result() == "receipt"


@pytest.mark.parametrize("is_async", [False, True])
def test_shutdown_leaves_work_its_key_and_its_success_is_recorded(shared_url, is_async):
    store, other = leaselock.open(shared_url), leaselock.open(shared_url)

    def pay():
        store.shutdown()
        assert other.once("k").inspect()["state"] == "held"
        return "receipt"

    if is_async:
        assert asyncio.run(store.once("k").run_async(asyncio.to_thread, pay)) == "receipt"
    else:
        assert store.once("k").run(pay) == "receipt"
    assert other.once("k").run(ran_twice) == "receipt"

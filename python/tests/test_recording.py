"""`once` work that has returned is recorded, whatever happened to its lease or its store object."""

import asyncio
import multiprocessing.pool
import subprocess
import sys
import threading
from concurrent.futures import Future, ThreadPoolExecutor, wait

import pytest

import leaselock
from conftest import PATIENCE, eventually, unix_only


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


#: A program whose `finish_async` is cancelled during an outage. The outage lasts until the directory is restored.
CANCELLED_IN_AN_OUTAGE = """
import asyncio, os, sys, leaselock
locks = sys.argv[1]
async def main():
    run = await leaselock.open(f"file://{locks}").once("pay/7", ttl=600).start_async()
    os.rename(locks, locks + ".gone")
    open(locks, "w").close()
    try:
        await asyncio.wait_for(run.finish_async("receipt"), 0.1)
    except asyncio.TimeoutError:
        print("cancelled", flush=True)
asyncio.run(main())
"""


@unix_only
@pytest.mark.parametrize("store_returns", [True, False])
def test_exit_waits_for_a_success_or_names_its_key(tmp_path, store_returns):
    locks = tmp_path / "locks"
    with subprocess.Popen(
        [sys.executable, "-c", CANCELLED_IN_AN_OUTAGE, locks],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    ) as process:
        assert process.stdout.readline() == "cancelled\n"
        if store_returns:
            # If only locks were pending, the exit would wait just 5 s.
            with pytest.raises(subprocess.TimeoutExpired):
                process.wait(7)
            locks.unlink()
            locks.with_suffix(".gone").rename(locks)
        _, errors = process.communicate(timeout=PATIENCE)

    assert ('"pay/7" was done, but this process is exiting' in errors) != store_returns
    if store_returns:
        assert leaselock.open(f"file://{locks}").once("pay/7").run(ran_twice) == "receipt"


def assert_unfinished(store, running):
    with pytest.raises(TypeError, match="does not count as done"):
        store.once("k").run(lambda: running)
    assert store.once("k").inspect()["state"] == "failed"


def test_running_process_is_not_done(store):
    with subprocess.Popen([sys.executable, "-c", "import sys; sys.stdin.read()"], stdin=subprocess.PIPE) as process:
        assert_unfinished(store, process)
    assert_unfinished(store, multiprocessing.Process())

    with pytest.raises(leaselock.ResultMissing):
        store.once("k").run(lambda: process)


def test_future_is_found_wherever_the_result_has_it(store):
    future = Future()
    circular = [future]
    circular.insert(0, circular)

    assert_unfinished(store, {future: "a"})
    assert_unfinished(store, {"uploads": [("a", future)]})
    assert_unfinished(store, {"a": future}.values())
    assert_unfinished(store, wait([future], timeout=0))
    assert_unfinished(store, circular)


def test_running_thread_is_not_done(store):
    may_end = threading.Event()
    thread = threading.Thread(target=may_end.wait)
    thread.start()
    with multiprocessing.pool.ThreadPool(1) as pool:
        try:
            assert_unfinished(store, [thread])
            assert_unfinished(store, pool.apply_async(may_end.wait))
        finally:
            may_end.set()


@pytest.mark.parametrize("decode", [list, iter])
@pytest.mark.parametrize("is_async", [False, True])
def test_iterator_with_an_encoder_is_part_of_the_work(store, decode, is_async):
    once = store.once("k", encode=list, decode=decode)

    def run(work):
        return asyncio.run(once.run_async(work)) if is_async else once.run(work)

    with pytest.raises(ValueError):
        run(lambda: map(int, ["1", "two"]))
    assert list(run(lambda: map(int, ["1", "2"]))) == list(run(ran_twice)) == [1, 2]

"""`with` blocks whose lease ends or changes while the block is still running."""

import asyncio
import contextlib
import gc
import queue
import shutil
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

import leaselock
from conftest import PATIENCE, SHORT_TTL, unix_only


def in_block(context, work):
    with context:
        work()


def in_async_block(context, work):
    async def main():
        async with context:
            work()

    asyncio.run(main())


def with_release(lock, work):
    lock.acquire()
    work()
    lock.release()


FORMS = {
    "with lock": in_block,
    "with guard": lambda lock, work: in_block(lock.acquire(), work),
    "async with lock": in_async_block,
    "async with guard": lambda lock, work: in_async_block(lock.acquire(), work),
    "decorator": lambda lock, work: lock(work)(),
    "release": with_release,
}


@pytest.mark.parametrize("form", FORMS)
def test_block_raises_if_its_lock_was_released_under_it(store, form):
    with pytest.raises(leaselock.Lost, match="shutdown") as raised:
        FORMS[form](store.lock("x"), store.shutdown)
    assert raised.value.reason == "released"


@pytest.mark.parametrize("block", [in_block, in_async_block])
@pytest.mark.parametrize(
    "make",
    [
        lambda store: store.write_lock("x"),
        lambda store: store.semaphore("x", 2),
        lambda store: store.lock_all(["a", "b"]),
        lambda store: store.election("x"),
        lambda store: leaselock.Quorum([store]).lock("x"),
    ],
    ids=["writer", "semaphore", "several", "election", "quorum"],
)
def test_every_kind_of_block_raises_after_a_shutdown(store, make, block):
    with pytest.raises(leaselock.Lost):
        block(make(store), store.shutdown)


LEASES = {
    "lock": lambda store: store.lock("x").acquire(),
    "several": lambda store: store.lock_all(["a", "b"]).acquire(),
    "quorum": lambda store: leaselock.Quorum([store]).lock("x").acquire(),
}


@pytest.mark.parametrize("kind", LEASES)
def test_work_is_told_if_its_lock_is_released_under_it(store, kind):
    told = queue.Queue()
    lease = LEASES[kind](store)
    lease.on_lost(told.put)
    store.shutdown()
    assert told.get(timeout=PATIENCE) == lease.loss == asyncio.run(lease.lost_async())


@pytest.mark.filterwarnings("ignore::ResourceWarning")
@pytest.mark.parametrize("kind", [*LEASES, "run"])
@pytest.mark.parametrize("end", ["block", "drop"])
def test_own_release_is_no_loss(store, kind, end):
    # A dropped guard is released only once its thread has ended.
    with ThreadPoolExecutor(1) as thread:
        lease = thread.submit(LEASES.get(kind, lambda _: store.once("x").start()), store).result()
    lost = lease.lost_async()
    if end == "block":
        with lease:
            if kind == "run":
                lease.finish(None)
    del lease
    assert asyncio.run(asyncio.wait_for(lost, PATIENCE)) is None


def test_exit_of_the_interpreter_is_no_loss(shared_url):
    code = "import os, sys, leaselock; guard = leaselock.open(sys.argv[1]).lock('x').acquire(); guard.on_lost(lambda _: os._exit(9))"
    assert subprocess.call([sys.executable, "-c", code, shared_url], timeout=PATIENCE) == 0


def test_exception_of_the_block_wins_over_a_shutdown(store):
    with pytest.raises(KeyError), store.lock("x"):
        store.shutdown()
        raise KeyError("of the work")


def test_block_ends_quietly_if_the_program_has_released_before_the_shutdown(store):
    with store.lock("x") as guard:
        guard.release()
        store.shutdown()


def test_downgrade_keeps_the_guard_of_the_block(store):
    lock = store.write_lock("x")
    with lock as guard:
        guard.downgrade()
        gc.collect()
        guard.check()
        assert lock.is_held
        assert store.write_lock("x").try_acquire() is None
        with store.read_lock("x", timeout=PATIENCE) as reader:
            with pytest.raises(leaselock.InvalidOptions, match="only a writer"):
                reader.downgrade()

    with lock as guard:
        reader = guard.downgrade()
        assert reader is guard
    assert not reader.is_held and not lock.locked()


def test_downgraded_guard_still_watches_its_work(store):
    async def work(guard):
        assert await guard.downgrade_async() is guard
        await store.shutdown_async()
        return "a result without the lock"

    guard = store.write_lock("x").acquire()
    with pytest.raises(leaselock.Lost):
        asyncio.run(guard.run_async(work(guard)))


def test_cancelled_downgrade_keeps_the_lock(store):
    async def main():
        async with store.write_lock("x") as guard:
            downgrade = asyncio.ensure_future(guard.downgrade_async())
            await asyncio.sleep(0)
            guard.check()
            assert downgrade.cancel()
            await asyncio.wait([downgrade])
            await guard.confirm_async()
            assert await store.write_lock("x").try_acquire_async() is None
        assert not await store.write_lock("x").locked_async()

    asyncio.run(main())


@unix_only
def test_guard_under_a_ticket_can_notice_that_its_lock_is_gone(tmp_path):
    # The last reader joins a crowd (more than four holders), so it renews only its queue ticket and not the record.
    readers = [leaselock.open(tmp_path.as_uri()).read_lock("x", ttl=SHORT_TTL) for _ in range(6)]
    guards = [reader.acquire() for reader in readers]
    guard = guards[-1]
    [holder] = [holder for holder in readers[0].inspect()["holders"] if holder["id"] == guard.id]
    assert holder["ticket"]
    lost = threading.Event()
    guard.on_lost(lambda reason: lost.set())
    guard.confirm_at_each_renewal()

    for record in tmp_path.glob("x*"):
        shutil.rmtree(record)
    assert lost.wait(PATIENCE)
    assert "deleted" in guard.loss
    for guard in guards:
        with contextlib.suppress(leaselock.Lost):
            guard.release()


def test_operation_that_was_started_before_a_release_goes_first(store):
    async def both():
        guard = await store.lock("x").acquire_async()
        return await asyncio.gather(guard.set_payload_async(7), guard.release_async())

    assert asyncio.run(both()) == [None, True]
    assert store.lock("x").inspect()["payload"] == 7

"""A shutdown tells work to stop, but releases no lock whose work is still running."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

import leaselock
from conftest import PATIENCE, eventually, unix_only

LOCKS = {
    "lock": lambda store: store.lock("x"),
    "reader": lambda store: store.read_lock("x"),
    "several": lambda store: store.lock_all(["x", "y"]),
    "election": lambda store: store.election("x"),
    "quorum": lambda store: leaselock.Quorum([store]).lock("x"),
}


def state_of(store):
    info = store.lock("x").inspect()
    return info["state"], [hold["ended"] for hold in info["history"]]


@pytest.mark.parametrize("kind", LOCKS)
def test_block_keeps_its_lock_until_it_ends(store, kind):
    with pytest.raises(leaselock.Lost), LOCKS[kind](store) as guard:
        store.shutdown()
        assert not guard.is_held
        assert state_of(store) == ("held", [])
        guard.check()
    assert state_of(store) == ("free", ["interrupted"])


def test_guard_of_another_thread_stays_held_until_that_releases_it(store):
    lock = store.lock("x")
    with ThreadPoolExecutor(1) as thread:
        told = threading.Event()
        thread.submit(lock.acquire).result().on_lost(lambda _: told.set())
        store.shutdown()
        assert told.wait(PATIENCE)
        assert state_of(store) == ("held", [])
        with pytest.raises(leaselock.Lost):
            thread.submit(lock.release).result()
    assert state_of(store) == ("free", ["interrupted"])


def test_own_guard_is_released_at_once(store):
    guard = store.lock("x").acquire()
    store.shutdown()
    assert not guard.is_held
    assert state_of(store) == ("free", ["interrupted"])


def test_cancelled_work_keeps_its_lock_while_it_cleans_up(store):
    seen = []

    async def work():
        try:
            store.shutdown()
            await asyncio.sleep(PATIENCE)
        finally:
            seen.append(state_of(store))

    guard = store.lock("x").acquire()
    with pytest.raises(leaselock.Lost):
        asyncio.run(guard.run_async(work()))
    assert seen == [("held", [])]
    eventually("the lock is released", lambda: state_of(store) == ("free", ["interrupted"]))


@unix_only
def test_lock_of_a_thread_that_was_just_joined_is_released(tmp_path):
    """`join` returns a moment before the native thread ends, so repeat to meet that moment."""
    url = tmp_path.as_uri()
    other = leaselock.open(url)

    def hold(store, name, guards):
        guards.append(store.lock(name).acquire())

    for number in range(30):
        store, guards = leaselock.open(url), []
        thread = threading.Thread(target=hold, args=(store, f"x/{number}", guards))
        thread.start()
        thread.join()

        store.shutdown()

        assert other.lock(f"x/{number}").inspect()["state"] == "free"

"""The `dead_if` option, with which a waiter asks whether the holder is dead."""

import asyncio
import sys
import threading

import pytest
from conftest import PATIENCE

import leaselock

KINDS = {
    "lock": lambda store, **options: store.lock("x", ttl=3600, **options),
    "writer": lambda store, **options: store.write_lock("x", ttl=3600, **options),
    "permit": lambda store, **options: store.semaphore("x", 1, ttl=3600, **options),
    "several": lambda store, **options: store.lock_all(["w", "x"], ttl=3600, **options),
    "leader": lambda store, **options: store.election("x", ttl=3600, **options),
}


def is_dead(holder):
    return holder["owner"]["label"] == "dead"


@pytest.fixture
def held(store):
    store.lock("x", ttl=3600, owner="dead", auto_renew=False).acquire().detach()
    return store


@pytest.mark.parametrize("kind", KINDS)
def test_only_a_dead_holder_loses_its_lock(store, kind):
    dead = KINDS[kind](store, owner="dead").acquire()
    with KINDS[kind](store, owner="next", dead_if=is_dead, timeout=PATIENCE) as guard:
        assert guard.tokens["x"] > dead.tokens["x"]
        assert guard.previous["by"].startswith("next on ")
        assert KINDS[kind](store, dead_if=is_dead).try_acquire() is None


def test_work_of_a_dead_runner_runs_again(store):
    _dead = store.once("x", ttl=3600, owner="dead").start()
    assert store.once("x", dead_if=is_dead, timeout=0).run(lambda: 7) == 7


def test_other_answers_and_exceptions_free_nothing(held, monkeypatch):
    reported = []
    monkeypatch.setattr(sys, "unraisablehook", lambda report: reported.append(report.exc_type))
    for check in (lambda _: "running", lambda _: 1, lambda _: None, lambda holder: holder["job"]):
        assert held.lock("x", dead_if=check).try_acquire() is None
    assert reported == [KeyError]


def test_function_that_hangs_delays_no_waiter(store):
    # Disable hand-off, so that the waiter has to see the release in the store while its `dead_if` hangs.
    holder = store.lock("x", ttl=3600, local_handoff=False).acquire()
    may_return = threading.Event()

    def hang(_):
        holder.release()
        may_return.wait()

    try:
        with store.lock("x", timeout=PATIENCE, local_handoff=False, dead_if=hang) as guard:
            assert guard.previous["ended"] == "released"
    finally:
        may_return.set()


def test_coroutine_runs_in_the_loop_of_the_waiter(held):
    async def main():
        loop = asyncio.get_running_loop()

        async def check(_):
            return asyncio.get_running_loop() is loop

        async with held.lock("x", dead_if=check, timeout=PATIENCE) as guard:
            assert guard.previous["reason"] == "found dead"

    asyncio.run(main())


def test_coroutine_works_without_a_loop(held):
    assert held.lock("x", dead_if=lambda _: asyncio.sleep(0, False)).try_acquire() is None
    assert held.lock("x", dead_if=lambda _: asyncio.sleep(0, True)).try_acquire().release()


def test_text_is_no_function(store):
    with pytest.raises(TypeError, match="function"):
        store.lock("x", dead_if="echo gone")


def test_quorum_refuses_the_option(store):
    with pytest.raises(leaselock.InvalidOptions, match="a check for dead holders"):
        leaselock.Quorum([store]).lock("x", dead_if=is_dead).acquire()

"""Tests the pool in examples/pool.py."""

import asyncio
import os
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import leaselock
from conftest import BEYOND_STALL, PATIENCE, SHORT_TTL
from leaselock.testing import FakeStore

EXAMPLES = Path(__file__).parents[1] / "examples"

HOLDER = """
import sys, leaselock, pool

lock = leaselock.open(sys.argv[1]).lock("pool/0", ttl=float(sys.argv[2]))
with pool.Pool([lock]).permit(timeout=0):
    print("holding", flush=True)
    sys.stdin.read()
"""


@pytest.fixture
def pool_of(monkeypatch):
    monkeypatch.syspath_prepend(EXAMPLES)
    from pool import Pool

    return lambda store, size: Pool(store.lock(f"pool/{number}") for number in range(size))


@pytest.fixture(params=["blocking", "async"])
def use(request):
    """A function that runs work under a permit, and returns its result. By default, that's the permit's name."""

    def use(pool, work=lambda guard: guard.name, timeout=PATIENCE):
        async def use_async():
            async with pool.permit_async(timeout) as guard:
                return work(guard)

        if request.param == "async":
            return asyncio.run(use_async())
        with pool.permit(timeout) as guard:
            return work(guard)

    return use


@pytest.fixture
def tries(monkeypatch):
    """The names of the locks that the test has tried to acquire, in order."""
    names = []

    def recording(acquire):
        def record(lock, *arguments, **options):
            names.append(lock.name)
            return acquire(lock, *arguments, **options)

        return record

    for method in ("acquire", "acquire_async"):
        monkeypatch.setattr(leaselock.Lock, method, recording(getattr(leaselock.Lock, method)))
    return names


def test_last_permit_comes_first_and_the_others_at_random(pool_of, use, store):
    second_choices = set()
    for _ in range(10):
        pool = pool_of(store, 64)
        last = use(pool)
        assert use(pool) == last
        with store.lock(last):
            following = use(pool)
        assert following != last
        assert use(pool) == following
        second_choices.add(following)
    assert len(second_choices) > 2


def test_threads_get_different_permits_and_reuse_them(pool_of, use, store):
    pool, together = pool_of(store, 64), threading.Barrier(4, timeout=PATIENCE)

    def work(guard):
        together.wait()
        return guard.name

    with ThreadPoolExecutor(4) as threads:
        first, second = [set(threads.map(lambda _: use(pool, work), range(4))) for _ in range(2)]
    assert len(first) == 4
    assert second == first


def test_tasks_take_turns(pool_of, store):
    pool, in_use, counts = pool_of(store, 2), set(), []

    async def call(pair):
        async with pool.permit_async(PATIENCE) as guard:
            assert guard.name not in in_use
            in_use.add(guard.name)
            counts.append(len(in_use))
            await pair.wait()
            in_use.remove(guard.name)

    async def main():
        pair = asyncio.Barrier(2)
        await asyncio.gather(*(call(pair) for _ in range(6)))

    asyncio.run(main())
    assert (len(counts), max(counts)) == (6, 2)


def test_full_pool_times_out_and_keeps_no_permit(pool_of, use, store):
    pool, everything = pool_of(store, 2), store.lock_all(["pool/0", "pool/1"])
    with everything:
        began = time.monotonic()
        with pytest.raises(leaselock.Timeout):
            use(pool, timeout=1)
        assert 1 <= time.monotonic() - began < 1 + BEYOND_STALL
    everything.acquire(timeout=0).release()
    assert use(pool, timeout=0) in ("pool/0", "pool/1")


def test_call_gets_past_two_busy_permits_after_its_timeout(pool_of, use, store):
    pool = pool_of(store, 3)
    for _ in range(10):
        # The pool starts with its last permit, so its first try always fails.
        last = use(pool)
        busy, free = {"pool/0", "pool/1", "pool/2"} - {last}
        with store.lock_all([last, busy]):
            assert use(pool, timeout=0) == free


@pytest.mark.parametrize(("size", "expected"), [(1, 1), (2, 2), (8, 3)])
def test_full_pool_is_tried_three_times_but_no_permit_twice(pool_of, use, store, tries, size, expected):
    with store.lock_all([f"pool/{number}" for number in range(size)]):
        tries.clear()
        with pytest.raises(leaselock.Timeout):
            use(pool_of(store, size), timeout=0)
    assert len(tries) == len(set(tries)) == expected


def test_failing_store_gets_no_try_after_the_timeout(pool_of, use, tries):
    with FakeStore() as fake:
        fake.start_outage()
        with pytest.raises(leaselock.Unavailable):
            use(pool_of(fake.store, 8), timeout=0)
    assert len(tries) == 1


def test_error_of_the_work_is_raised_and_recorded(pool_of, use, store):
    def work(guard):
        raise leaselock.Timeout("another lock is busy")

    pool = pool_of(store, 1)
    with pytest.raises(leaselock.Timeout, match="another lock"):
        use(pool, work)
    assert use(pool, lambda guard: guard.previous["ended"], timeout=0) == "failed"


def test_lost_lease_reaches_the_work(pool_of, use):
    def work(guard):
        fake.lose_lease(guard.name)
        with pytest.raises(leaselock.Lost):
            guard.check()
        with pytest.raises(leaselock.Lost):
            fake.store.once("step").run(lambda: pytest.fail("new work has started"))

    with FakeStore() as fake:
        pool = pool_of(fake.store, 2)
        with pytest.raises(leaselock.Lost):
            use(pool, lambda guard: fake.lose_lease(guard.name))
        with pytest.raises(leaselock.Lost):
            use(pool, work)


def test_empty_pool_is_refused(pool_of, store):
    with pytest.raises(ValueError):
        pool_of(store, 0)


def test_permit_of_a_killed_holder_returns(pool_of, use, shared_url):
    pool = pool_of(leaselock.open(shared_url), 1)
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join([str(EXAMPLES), *sys.path])}
    command = [sys.executable, "-c", HOLDER, shared_url, str(SHORT_TTL)]
    with subprocess.Popen(command, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as holder:
        assert holder.stdout.readline() == "holding\n"
        with pytest.raises(leaselock.Timeout):
            use(pool, timeout=0)
        holder.kill()
    assert use(pool, lambda guard: guard.previous["ended"]) == "expired"

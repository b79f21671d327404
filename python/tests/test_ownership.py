"""A hold belongs to the thread, task or greenlet that acquired it."""

import asyncio
import contextlib
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from typing import Annotated

import pytest

import leaselock
from conftest import PATIENCE

KINDS = {
    "lock": lambda store: store.lock("x"),
    "reader": lambda store: store.read_lock("x"),
    "writer": lambda store: store.write_lock("x"),
    "semaphore": lambda store: store.semaphore("x", 2),
    "several": lambda store: store.lock_all(["a", "b"]),
    "election": lambda store: store.election("x"),
    "quorum": lambda store: leaselock.Quorum([store]).lock("x"),
}


def in_thread(work, *arguments):
    with ThreadPoolExecutor(1) as pool:
        return pool.submit(work, *arguments).result(PATIENCE)


def in_task(work):
    async def main():
        return work()

    return asyncio.run(main())


def in_greenlet(work):
    if sys.platform == "win32":
        pytest.skip("we do not install greenlet for Windows")
    import greenlet

    return greenlet.greenlet(work).switch()


def assert_not_the_holder(lock):
    assert not lock.is_held
    with pytest.raises(leaselock.NotHeld, match="this thread or task"):
        lock.release()


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("elsewhere", [in_thread, in_task, in_greenlet])
def test_others_neither_see_nor_end_a_hold(store, kind, elsewhere):
    lock = KINDS[kind](store)
    with lock as guard:
        elsewhere(lambda: assert_not_the_holder(lock))
        assert lock.is_held and guard.is_held

    guard = lock.acquire()
    elsewhere(lambda: assert_not_the_holder(lock))
    assert lock.is_held
    assert elsewhere(guard.release) and not lock.is_held


@pytest.mark.parametrize("elsewhere", [in_thread, in_greenlet])
def test_new_caller_does_not_inherit_the_hold_of_one_that_has_ended(store, elsewhere):
    lock = store.lock("x")
    guard = elsewhere(lock.acquire)
    # Python soon reuses a finished greenlet's address for a new one.
    for _ in range(50):
        elsewhere(lambda: assert_not_the_holder(lock))
    assert guard.release()


def careful_request(lock):
    try:
        lock.acquire(timeout=0)
    except leaselock.Timeout:
        pass
    finally:
        if lock.is_held:
            lock.release()


BLOCKS = {"lock": lambda lock: lock, "guard": lambda lock: lock.acquire(timeout=5)}


@pytest.mark.parametrize("block", BLOCKS)
def test_failed_attempt_inside_a_block_does_not_end_the_block(store, block):
    lock = store.lock("x")
    with BLOCKS[block](lock) as guard:
        careful_request(lock)
        assert_not_the_holder(lock)
        guard.check()
    assert not lock.locked()


def test_failed_attempt_inside_the_async_block_of_a_guard_does_not_end_it(store):
    async def main():
        lock = store.lock("x")
        async with await lock.acquire_async() as guard:
            careful_request(lock)
            guard.check()

    asyncio.run(main())


@pytest.mark.parametrize("block", BLOCKS)
def test_suspended_block_is_hidden_from_the_next_request_of_its_thread(store, block):
    def dependency():
        with BLOCKS[block](lock) as guard:
            yield guard
            assert lock.is_held and lock.release()

    lock, request = store.lock("x"), dependency()
    guard = next(request)
    assert_not_the_holder(lock)
    careful_request(lock)
    guard.check()
    next(request, None)


def test_hold_moves_to_the_thread_that_enters_its_guard(store):
    lock = store.lock("x")
    with ThreadPoolExecutor(1) as pool, pool.submit(lock.acquire).result():
        pool.submit(assert_not_the_holder, lock).result()
        assert lock.is_held


def test_generator_releases_its_plain_acquisition_on_any_thread(store):
    def dependency():
        guard = lock.acquire()
        try:
            yield guard
        finally:
            lock.release()

    lock, request = store.lock("x"), dependency()
    guard = next(request)
    careful_request(lock)
    guard.check()
    in_thread(next, request, None)
    assert not lock.locked()


def test_generator_can_acquire_for_its_caller(store):
    def fixture():
        yield semaphore.acquire()

    semaphore = store.semaphore("x", 2)
    assert next(fixture()) and semaphore.release()
    assert not all(semaphore.acquire(blocking=False) for _ in range(3))
    # The failed attempt must not prevent releasing these two permits.
    assert semaphore.release() and semaphore.release()
    assert not semaphore.locked()


def test_cell_of_a_notebook_releases_the_hold_of_an_earlier_cell(store):
    lock = store.lock("x")
    in_task(lock.acquire)
    in_task(lambda: careful_request(lock))
    in_thread(in_task, lambda: assert_not_the_holder(lock))
    assert in_task(lambda: lock.is_held and lock.release())
    assert not lock.locked()


def test_parent_releases_the_hold_of_its_helper_and_a_failed_request_does_not(store):
    lock = store.lock("x")

    async def helper():
        await lock.acquire_async()

    async def request(may_end):
        assert not lock.try_acquire()
        await may_end.wait()
        assert_not_the_holder(lock)

    async def main():
        # The request fails before the helper's hold begins.
        may_end = asyncio.Event()
        async with store.lock("x"):
            failed = asyncio.create_task(request(may_end))
            await asyncio.sleep(0)
        await asyncio.gather(helper())
        may_end.set()
        await failed
        assert await lock.release_async()

    asyncio.run(main())


def test_hold_of_finished_work_stays_with_the_task_that_ran_it(store):
    async def work():
        await lock.acquire_async()

    async def other():
        with pytest.raises(leaselock.NotHeld, match="held by another .* guard"):
            lock.release()

    async def main():
        await store.once("o").run_async(work)
        await asyncio.create_task(other())
        assert lock.release()

    lock = store.lock("x")
    asyncio.run(main())


def test_tasks_whose_attempts_fail_free_no_permits(store):
    semaphore = store.semaphore("x", 2)

    async def request():
        try:
            await semaphore.acquire_async(timeout=0)
            return True
        except leaselock.Timeout:
            return False
        finally:
            if semaphore.is_held:
                await semaphore.release_async()

    async def main():
        async with semaphore, semaphore:
            assert [await asyncio.create_task(request()) for _ in range(3)] == [False] * 3

    asyncio.run(main())


@pytest.mark.parametrize("wrap", [asyncio.shield, asyncio.gather, lambda call: asyncio.wait_for(call, PATIENCE)])
def test_hold_belongs_to_the_task_that_asked_for_it(store, wrap):
    async def main():
        lock = store.lock("x")
        await wrap(lock.acquire_async())
        assert lock.is_held
        await wrap(lock.release_async())
        assert not await lock.locked_async()

    asyncio.run(main())


def test_work_that_runs_under_a_lease_counts_as_its_caller(store):
    lock, election = store.lock("x"), store.election("e")

    async def sees(it):
        return it.is_held

    async def main():
        assert await lock(sees)(lock)
        assert await election.lead_async(lambda _: sees(election))
        async with lock as guard:
            assert await guard.run_async(sees(lock))
            assert await store.once("o").run_async(sees, lock)
            assert not await asyncio.create_task(sees(lock))

    asyncio.run(main())


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("elsewhere", [in_thread, in_task])
def test_block_raises_if_it_is_released_from_outside(store, kind, elsewhere):
    lock = KINDS[kind](store)
    for context in [lambda: lock, lock.acquire]:
        with pytest.raises(leaselock.Lost, match="another thread or task") as raised, context() as guard:
            elsewhere(guard.release)
        assert raised.value.reason == "released"

        with pytest.raises(KeyError), context() as guard:
            elsewhere(guard.release)
            raise KeyError("of the work")

        with context() as guard:
            guard.release()
            elsewhere(guard.release)


def test_async_block_raises_if_it_is_released_from_outside(store):
    async def main():
        async with store.lock("x") as guard:
            await asyncio.to_thread(guard.release)

    with pytest.raises(leaselock.Lost, match="another thread or task"):
        asyncio.run(main())


def test_guard_can_be_passed_to_the_block_of_another_thread(store):
    def work(guard):
        with guard:
            pass

    lock = store.lock("x")
    in_thread(work, lock.acquire())
    assert not lock.locked()


def plain_block(lock):
    with lock as guard:
        yield guard


def block_in_a_stack(lock):
    with contextlib.ExitStack() as stack:
        yield stack.enter_context(lock)


@pytest.mark.parametrize("block", [plain_block, block_in_a_stack])
@pytest.mark.parametrize("resume", [next, lambda *arguments: in_thread(next, *arguments)], ids=["here", "elsewhere"])
def test_generator_ends_its_own_block(store, block, resume):
    semaphore = store.semaphore("x", 3)
    blocks = [block(semaphore) for _ in range(3)]
    guards = [next(each) for each in blocks]
    # In a thread pool, this thread would now be serving another request.
    with pytest.raises(leaselock.NotHeld):
        semaphore.release()

    for ending, held in [(1, [True, False, True]), (0, [False, False, True]), (2, [False] * 3)]:
        resume(blocks[ending], None)
        assert [guard.is_held for guard in guards] == held


def test_tasks_end_their_own_blocks_if_a_generator_runs_the_loop(store):
    semaphore = store.semaphore("x", 2)

    async def second(entered, may_leave):
        async with semaphore as guard:
            entered.set()
            await may_leave.wait()
            guard.check()

    async def main():
        entered, may_leave = asyncio.Event(), asyncio.Event()
        async with semaphore:
            task = asyncio.create_task(second(entered, may_leave))
            await entered.wait()
        may_leave.set()
        await task

    list(asyncio.run(main()) for _ in range(1))


def test_block_that_is_passed_on_does_not_free_the_lock_of_its_successor(store):
    lock = store.lock("x", timeout=PATIENCE)
    first, second = contextlib.ExitStack(), contextlib.ExitStack()
    lost = in_thread(first.enter_context, lock)
    store.lock("x").break_lease(force=True)
    with pytest.raises(leaselock.Lost):
        lost.renew()
    with pytest.raises(leaselock.Lost):
        lost.release()
    successor = in_thread(second.enter_context, lock)

    with pytest.raises(leaselock.Lost):
        first.close()
    assert successor.is_held
    second.close()
    assert not lock.locked()


@pytest.mark.skipif(sys.platform == "win32", reason="we do not install FastAPI for Windows")
@pytest.mark.parametrize("is_async", [False, True])
def test_dependency_of_fastapi_releases_the_hold_of_its_own_request(store, is_async):
    from fastapi import Depends, FastAPI
    from fastapi.testclient import TestClient

    count = 4
    semaphore, app = store.semaphore("x", count), FastAPI()
    guards = {}
    has_entered = [threading.Event() for _ in range(count)]
    may_answer = [threading.Event() for _ in range(count)]

    def permit():
        with semaphore as guard:
            yield guard

    async def permit_async():
        async with semaphore as guard:
            yield guard

    # While `permit` is suspended, the thread that started it is free to enter and exit other requests' blocks.
    @app.get("/{number}")
    async def endpoint(number: int, guard: Annotated[leaselock.Guard, Depends(permit_async if is_async else permit)]):
        guards[number] = guard
        has_entered[number].set()
        assert await asyncio.to_thread(may_answer[number].wait, PATIENCE)
        guard.check()

    with TestClient(app) as client, ThreadPoolExecutor(count) as pool:
        requests = []
        for number in range(count):
            requests.append(pool.submit(client.get, f"/{number}"))
            assert has_entered[number].wait(PATIENCE)
        held = set(range(count))
        try:
            for number in [1, 0, 3, 2]:
                may_answer[number].set()
                assert requests[number].result(PATIENCE).status_code == 200
                held.remove(number)
                assert {number for number, guard in guards.items() if guard.is_held} == held
        finally:
            for event in may_answer:
                event.set()
    assert not semaphore.locked()

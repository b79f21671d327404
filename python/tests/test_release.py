"""Locks that are acquired without a `with` block and released manually."""

import asyncio
import contextlib
import gc
import threading
import warnings
from concurrent.futures import ThreadPoolExecutor

import pytest

import leaselock
from conftest import BEYOND_STALL, FAST_RENEWAL, PATIENCE, SHORT_TTL, eventually, unix_only


def is_free(store, name="x"):
    return not store.lock(name).locked()


def test_lock_stays_held_without_its_guard(store):
    lock = store.lock("x")
    assert not lock.is_held and not lock.locked()
    lock.acquire()
    gc.collect()
    assert lock.is_held and lock.locked()
    assert store.lock("x").try_acquire() is None
    assert lock.release() is True
    assert not lock.is_held and is_free(store)
    if lock.try_acquire():
        assert lock.is_held and not is_free(store)
    lock.release()
    assert is_free(store)


def test_lock_stays_held_without_its_guard_in_asyncio(store):
    async def main():
        lock = store.lock("x")
        await lock.acquire_async()
        gc.collect()
        assert lock.is_held and await lock.locked_async()
        assert await lock.release_async() is True
        assert await lock.try_acquire_async()
        gc.collect()
        assert lock.is_held
        # The release applies to the task that called the method, regardless of which task awaits it.
        await asyncio.create_task(lock.release_async())
        assert not await lock.locked_async()

    asyncio.run(main())


def test_release_without_an_acquisition_is_an_error(store):
    lock = store.lock("x")
    with store.lock("x"):
        with pytest.raises(leaselock.NotHeld, match="x") as error:
            lock.release()
    assert isinstance(error.value, RuntimeError), "as with threading.Lock"


def test_released_guard_and_left_block_need_no_release(store):
    lock = store.lock("x", timeout=PATIENCE)
    guard = lock.acquire()
    guard.release()
    assert not lock.is_held
    with lock.acquire():
        pass
    assert not lock.is_held
    with lock:
        lock.release()
        assert is_free(store)
    with lock:
        assert lock.is_held
    assert is_free(store)


def test_release_of_a_lost_lease_raises(store):
    lock = store.lock("x", ttl=SHORT_TTL, renew_every=FAST_RENEWAL)
    lock.acquire()
    store.lock("x").break_lease(force=True)
    eventually("the loss is noticed", lambda: not lock.is_held)
    with lock:  # Reusing the lock object doesn't hide the loss.
        pass
    with pytest.raises(leaselock.Lost):
        lock.release()


def test_each_thread_releases_its_own_permit(store):
    semaphore = store.semaphore("x", 2)
    inside, guards = threading.Barrier(2), {}

    def work(first):
        guards[first] = semaphore.acquire()
        inside.wait(PATIENCE)
        if first:
            semaphore.release()
        inside.wait(PATIENCE)

    threads = [threading.Thread(target=work, args=(first,)) for first in (True, False)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(PATIENCE)
    assert [guards[True].is_held, guards[False].is_held] == [False, True]
    # This thread holds no permit. Releasing another thread's permit requires its guard, even after that thread ends.
    with pytest.raises(leaselock.NotHeld):
        semaphore.release()
    assert guards[False].release() is True


def test_dropped_lock_stays_held_until_its_thread_ends(store, caplog):
    with ThreadPoolExecutor(1) as thread:
        with pytest.warns(ResourceWarning, match='"x"'):
            assert thread.submit(lambda: bool(store.lock("x").acquire(blocking=False))).result()
        with pytest.raises(leaselock.Timeout):
            store.lock("x").acquire(timeout=0.5)
    eventually("the lock is free", lambda: is_free(store))
    eventually("the log shows it", lambda: '"x"' in caplog.text)


def test_dropped_lock_stays_held_until_its_task_ends(store):
    async def work():
        with pytest.warns(ResourceWarning):
            await store.lock("x").acquire_async()
        with pytest.raises(leaselock.Timeout):
            await store.lock("x").acquire_async(timeout=0.5)

    asyncio.run(work())
    eventually("the lock is free", lambda: is_free(store))


def test_guard_that_was_handed_on_outlasts_its_thread(store):
    with ThreadPoolExecutor(1) as thread:
        guard = thread.submit(lambda: store.lock("x").acquire()).result()
    with pytest.raises(leaselock.Timeout):
        store.lock("x").acquire(timeout=0.5)
    assert guard.release() is True


def test_shutdown_releases_the_callers_dropped_lock(store):
    with pytest.warns(ResourceWarning):
        store.lock("x").acquire()
    store.shutdown()
    assert is_free(store)


def test_collected_generator_leaves_its_block_without_a_warning(store):
    def hold(cycle):
        with store.lock("x"):
            yield

    cycle = []
    cycle.append(hold(cycle))
    next(cycle[0])
    del cycle
    with warnings.catch_warnings(record=True) as warned:
        warnings.simplefilter("always")
        gc.collect()
    assert not [warning for warning in warned if '"x"' in str(warning.message)] and is_free(store)


def test_warning_keeps_the_exception_that_drops_the_lock(store):
    def fail(name):
        lock = store.lock(name)
        lock.acquire()
        raise KeyError("own")

    with pytest.warns(ResourceWarning):
        with contextlib.suppress(KeyError):
            fail("x")
    with pytest.raises(KeyError, match="own"):
        fail("y")
    gc.collect()


def test_used_locks_are_dropped_without_a_warning(store):
    async def cancelled():
        with contextlib.suppress(asyncio.TimeoutError):
            await asyncio.wait_for(store.lock("y").acquire_async(), 0.05)

    async def main():
        async with store.lock("y"):
            await cancelled()
        async with store.lock("y", timeout=PATIENCE):
            pass

    with warnings.catch_warnings():
        warnings.simplefilter("error")
        with store.lock("x"):
            pass
        guard = store.lock("x").acquire()
        assert guard.is_held, "the guard alone keeps the lock"
        guard.release()
        del guard
        asyncio.run(main())
        gc.collect()


@unix_only
def test_thread_that_waits_for_itself_gets_a_warning(store, tmp_path):
    guard = store.lock("x").acquire()
    again = leaselock.open(f"file://{tmp_path}/locks")  # as in a notebook cell that runs twice
    with pytest.warns(RuntimeWarning, match='"x", which it has already acquired') as warned:
        with pytest.raises(leaselock.Timeout):
            again.lock("x").acquire(timeout=BEYOND_STALL)
    assert len(warned) == 1 and warned[0].filename == __file__
    with pytest.warns(RuntimeWarning) as warned:
        with pytest.raises(leaselock.Timeout):
            with again.lock("x", timeout=BEYOND_STALL):
                raise AssertionError
    assert warned[0].filename == __file__
    guard.release()


def test_blocking_wait_for_another_task_leads_to_async_with(store):
    async def wait():
        with pytest.raises(leaselock.Timeout), store.lock("x", timeout=BEYOND_STALL):
            raise AssertionError

    async def main():
        with store.lock("x"):
            await asyncio.create_task(wait())

    with pytest.warns(RuntimeWarning, match="write `async with`"):
        asyncio.run(main())


def test_warning_as_an_exception_ends_the_wait(store):
    held = store.lock("x", fair=True).acquire()
    with warnings.catch_warnings():
        warnings.simplefilter("error")
        with pytest.raises(RuntimeWarning) as error:
            store.lock("x", fair=True).acquire()
    held.release()
    assert error.value and store.lock("x", timeout=PATIENCE).acquire().release()


def test_task_that_waits_for_itself_gets_a_warning(store):
    async def acquire(lock):
        return await lock.acquire_async()

    async def main():
        lock = store.lock("x")
        await lock.acquire_async()
        with pytest.raises(leaselock.Timeout):
            await store.lock("x").acquire_async(timeout=BEYOND_STALL)
        await lock.release_async()
        # A task that has ended won't release the lock either, so waiting for it also gives a warning.
        guard = await asyncio.create_task(acquire(lock))
        with pytest.raises(leaselock.Timeout):
            async with store.lock("x", timeout=BEYOND_STALL):
                raise AssertionError
        await guard.release_async()

    with pytest.warns(RuntimeWarning, match="already acquired") as warned:
        asyncio.run(main())
    assert len(warned) == 2


def test_threads_and_tasks_that_wait_for_others_get_no_warning(store):
    async def hold(name, entered):
        async with store.lock(name):
            entered.set()
            await asyncio.sleep(1.5)

    async def main():
        entered = asyncio.Event()
        holding = asyncio.create_task(hold("x", entered))
        await entered.wait()
        async with store.lock("x", timeout=PATIENCE):
            pass
        await holding

    with warnings.catch_warnings():
        warnings.simplefilter("error")
        asyncio.run(main())
        held = store.lock("y").acquire()
        waited = []
        waiting = threading.Thread(target=lambda: waited.append(store.lock("y").acquire(timeout=PATIENCE)), daemon=True)
        with contextlib.suppress(leaselock.Timeout):
            waiting.start()
            waiting.join(1.2)
        held.release()
        waiting.join(PATIENCE)
        assert waited.pop().release()

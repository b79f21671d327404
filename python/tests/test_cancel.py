"""Threads that are cancelled by another thread, as in Temporal and functions-framework."""

import asyncio
import contextlib
import contextvars
import ctypes
import gc
import inspect
import itertools
import sys
import threading
import time

import pytest

import leaselock
from conftest import PATIENCE, eventually

# A TTL so long that no lease expires during a test, so only a release can free a lock.
LONG = 3600

# Far more cancellation points than any call has. See `run_cancelled_at`.
MAX_POINTS = 1000


class Cancelled(Exception):
    pass


class Interrupted(BaseException):
    """Like `KeyboardInterrupt`, this isn't treated as an item's failure by `each`."""


def cancel(thread):
    assert ctypes.pythonapi.PyThreadState_SetAsyncExc(ctypes.c_ulong(thread.ident), ctypes.py_object(Cancelled)) == 1


def enter(context):
    with context:
        pass


def waits(store, stack):
    """Returns calls that block forever, because what they wait for is held until `stack` closes."""
    stack.callback(store.once("once", ttl=LONG).start().abandon)
    stack.enter_context(store.lock("lock", ttl=LONG))
    stack.enter_context(store.write_lock("rw", ttl=LONG))
    stack.enter_context(store.semaphore("semaphore", 1, ttl=LONG))
    stack.enter_context(store.election("election", ttl=LONG))
    leaders = store.election("election").observe()
    next(leaders)

    lock = store.lock("lock", ttl=LONG)
    return {
        "acquire": lock.acquire,
        "with lock": lambda: enter(lock),
        "with acquire": lambda: enter(lock.acquire()),
        "decorator": lock(lambda: None),
        "fair": store.lock("lock", ttl=LONG, fair=True).acquire,
        "reader": store.read_lock("rw", ttl=LONG).acquire,
        "semaphore": store.semaphore("semaphore", 1, ttl=LONG).acquire,
        "several": store.lock_all(["free", "lock"], ttl=LONG).acquire,
        "election": store.election("election", ttl=LONG).acquire,
        "observe": lambda: next(leaders),
        "once": lambda: store.once("once", ttl=LONG).run(lambda: None),
    }


@pytest.mark.parametrize(
    "form",
    [
        *("acquire", "with lock", "with acquire", "decorator", "fair", "reader", "semaphore", "several"),
        *("election", "observe", "once"),
    ],
)
def test_cancelled_thread_stops_waiting_and_leaves_no_lock(form):
    store = leaselock.open("memory:///")
    begun = []
    raised = []

    def work():
        try:
            begun.append(True)
            wait()
        except Cancelled as error:
            # Keep the exception, so that its traceback keeps alive everything the cancelled frames refer to.
            raised.append(error)

    def is_waiting():
        """Whether the thread has stayed at one instruction for the last ten checks, and so is in native code."""
        frame = sys._current_frames()[thread.ident]
        places.append((frame.f_code, frame.f_lasti))
        return places[-10:] == [places[-1]] * 10

    with contextlib.ExitStack() as stack:
        wait = waits(store, stack)[form]
        thread = threading.Thread(target=work, daemon=True)
        places = []
        thread.start()
        eventually("the thread has begun", lambda: begun)
        eventually("the thread waits", is_waiting)
        cancel(thread)
        thread.join(PATIENCE)
        assert raised, "the wait goes on"

    free = [store.lock_all(["free", "lock"]), store.write_lock("rw"), store.semaphore("semaphore", 1)]
    for lock in [*free, store.election("election")]:
        lock.acquire(timeout=PATIENCE).release()
    store.once("once", timeout=PATIENCE).start().abandon()


def run_cancelled_at(point, work, kind=Cancelled):
    """Runs `work`, and raises `kind` at cancellation point number `point`.

    A cancellation point is where Python delivers an exception from another thread: the start of a Python function, or
    the return from a native one. Returns the exception, or None if `work` has fewer points.
    """
    points = itertools.count()
    injected = []

    def profile(frame, event, argument):
        # Skip this file's frames. They stand for the user's program, which has to protect its own statements.
        is_point = event in ("call", "c_return") and frame.f_code.co_filename != __file__
        if is_point and next(points) == point:
            injected.append(kind())
            raise injected[0]

    # Python ignores exceptions in finalisers, which the garbage collector could run at any point.
    gc.disable()
    sys.setprofile(profile)
    try:
        # Copy the context, or variables left by a cancelled call would add points to the next one.
        contextvars.copy_context().run(work)
    except kind as error:
        return error
    except leaselock.ResultMissing as error:
        # `once` can't tell this from an encoder's exception, so it records the success and reports ours as the cause.
        assert error.__cause__ is injected[0]
        return error
    finally:
        sys.setprofile(None)
        gc.enable()
    assert not injected, f"the exception at point {point} was swallowed"
    return None


def drive(coroutine):
    """Runs `coroutine` in an event loop, allowing cancellations only inside the package's coroutines.

    No program survives an exception in the loop itself or in one of its callbacks.
    """
    profile = sys.getprofile()

    def only_in_the_package(frame, event, argument):
        is_coroutine = frame.f_code.co_flags & inspect.CO_COROUTINE
        if profile and is_coroutine and frame.f_globals["__name__"].startswith("leaselock"):
            profile(frame, event, argument)

    sys.setprofile(only_in_the_package)
    asyncio.run(asyncio.wait_for(coroutine, PATIENCE))


async def enter_async(lock):
    async with lock:
        # Python itself can't guarantee that `__aexit__` is awaited, so only cancel the acquisition.
        sys.setprofile(None)


FORMS = {
    "with lock": enter,
    "with acquire": lambda lock: enter(lock.acquire()),
    "with try_acquire": lambda lock: enter(lock.try_acquire()),
    "async with lock": lambda lock: drive(enter_async(lock)),
}


@pytest.mark.parametrize("form", FORMS)
def test_exception_at_any_point_is_raised_and_leaves_no_lock(form):
    store = leaselock.open("memory:///")
    # Trigger the imports now, so that they can't be cancelled.
    FORMS[form](store.lock("first"))

    for point in range(MAX_POINTS):
        lock = store.lock(f"point/{point}", ttl=LONG)
        # The lock object and the traceback both stay alive, and neither may keep the lease held.
        error = run_cancelled_at(point, lambda: FORMS[form](lock))
        assert not lock.is_held, f"held after an exception at point {point}"
        store.lock(lock.name).acquire(timeout=PATIENCE).release()
        if error is None:
            break
    assert point > 0 and error is None, "not every point was tried"


def test_exception_during_an_acquisition_does_not_hide_the_failure_before_it():
    store = leaselock.open("memory:///")

    unused = 0
    for point in range(MAX_POINTS):
        lock = store.lock(f"point/{point}", ttl=LONG)
        with lock as guard:
            guard.mark_failed("row 7")
        error = run_cancelled_at(point, lock.acquire)
        if error is None:
            lock.release()
            break
        with store.lock(lock.name).acquire(timeout=PATIENCE) as guard:
            assert guard.previous["ended"] == "failed", f"point {point}"
            unused += lock.inspect()["history"][-1]["ended"] == "abandoned"
    assert unused > 0 and error is None, "not every point after the grant was tried"


@pytest.mark.parametrize("form", ["block", "lock", "guard"])
def test_exception_in_a_release_ends_no_other_hold(form):
    store = leaselock.open("memory:///")

    kept = 0
    for point in range(MAX_POINTS):
        semaphore = store.semaphore(f"point/{point}", 2, ttl=LONG)
        with semaphore as outer:
            inner = semaphore.__enter__() if form == "block" else semaphore.acquire()
            releases = {
                "block": lambda: semaphore.__exit__(None, None, None),
                "lock": semaphore.release,
                "guard": inner.release,
            }
            error = run_cancelled_at(point, releases[form])
            outer.check()
            if inner.is_held:
                kept += 1
                inner.release()
        if error is None:
            break
    # A Python function can handle an exception everywhere except at its first instruction, so one hold is kept.
    assert kept == (0 if form == "block" else 1)
    assert point > 0 and error is None, "not every point was tried"


def test_exception_at_any_point_of_a_listing_loses_no_item():
    store = leaselock.open("memory:///")
    for name in "ab":
        store.lock(name).acquire().release()

    for point in range(MAX_POINTS):
        names = store.names()
        if run_cancelled_at(point, names.__next__) is None:
            break
        assert list(names) == ["a", "b"], f"point {point}"
    assert 0 < point < MAX_POINTS - 1, "not every point was tried"


@pytest.mark.parametrize("is_granted_first", [True, False])
def test_grant_for_a_closed_loop_is_released(store, is_granted_first):
    holder, loop = store.lock("x", ttl=LONG).acquire(), asyncio.new_event_loop()
    # Keep a reference to the task, so that nothing closes its coroutine.
    task = loop.create_task(store.lock("x", ttl=LONG, owner="task").acquire_async())
    loop.run_until_complete(asyncio.sleep(0))
    if not is_granted_first:
        loop.close()
    holder.release()

    def holds(where):
        return [hold for hold in store.lock("x").inspect()[where] if hold["owner"]["label"] == "task"]

    if is_granted_first:
        eventually("the task has the lock", lambda: holds("holders"))
        loop.close()
    eventually("its hold has ended", lambda: holds("history"))
    assert not task.done()


def test_exception_at_any_point_of_once_leaves_no_run():
    store = leaselock.open("memory:///")
    store.once("first").run(lambda: None)

    for point in range(MAX_POINTS):
        once = store.once(f"point/{point}", ttl=LONG)
        error = run_cancelled_at(point, lambda: once.run(lambda: None))
        eventually(
            f"the run has ended after point {point}",
            lambda: once.inspect()["state"] in ("absent", "free", "failed", "done"),
        )
        if error is None:
            break
    assert point > 0 and error is None, "not every point was tried"


@pytest.mark.parametrize("form", ["run", "decorator", "each", "start"])
def test_exception_before_the_work_is_no_attempt(form):
    store = leaselock.open("memory:///")
    begun = set()

    def call(prefix):
        once = store.once(f"{prefix}/x", ttl=LONG)

        def work(item=None, guard=None):
            begun.add(prefix)

        if form == "run":
            once.run(work)
        elif form == "decorator":
            once(lambda guard: work())()
        elif form == "each":
            store.each(prefix, ttl=LONG).run(["x"], work)
        else:
            run = once.start()
            sys.setprofile(None)
            work()
            run.finish(None)

    call("first")
    unused = 0
    for point in range(MAX_POINTS):
        prefix = f"point/{point}"
        # The traceback stays alive, and must not keep the run held.
        error = run_cancelled_at(point, lambda: call(prefix), Interrupted)
        if prefix in begun:
            break
        assert error
        with store.once(f"{prefix}/x", max_attempts=1, timeout=PATIENCE).start() as run:
            assert run.previous is None, f"point {point}"
            run.finish(None)
        unused += store.once(f"{prefix}/x").inspect()["history"][0]["ended"] == "abandoned"
    assert unused > 0 and prefix in begun, "not every point between the grant and the work was tried"


@pytest.mark.parametrize("form", ["run", "each", "start"])
@pytest.mark.parametrize("steps", range(4))
def test_task_that_is_cancelled_after_its_grant_has_made_no_attempt(store, form, steps):
    """The task is cancelled while its grant is in flight, after `steps` iterations of the event loop."""
    once = store.once("job/x", max_attempts=1, timeout=PATIENCE)
    begun = []

    async def work(item=None):
        begun.append(True)

    async def start():
        run = await once.start_async()
        begun.append(True)
        await run.finish_async(None)

    calls = {
        "run": lambda: once.run_async(work),
        "each": lambda: store.each("job").run_async(["x"], work),
        "start": start,
    }

    async def main():
        task = asyncio.ensure_future(calls[form]())
        await asyncio.sleep(0)
        eventually("the store has granted the key", lambda: once.inspect()["state"] == "held")
        time.sleep(0.1)  # This only makes it more likely that the grant has reached the event loop.
        for _ in range(steps):
            await asyncio.sleep(0)
        # Cancel the work's own task too, as `asyncio.run` does when it ends.
        for other in asyncio.all_tasks() - {asyncio.current_task()}:
            other.cancel()
        await asyncio.wait({task})

    asyncio.run(main())
    assert steps > 0 or not begun
    if not begun:
        assert once.run(lambda: 7) == 7
        assert [hold["ended"] for hold in once.inspect()["history"]] == ["abandoned", "finished"]


def test_exception_while_a_time_is_converted_is_raised(store):
    class Time:
        def __float__(self):
            raise Cancelled

    class Delta:
        def total_seconds(self):
            raise Cancelled

    for timeout in [Time(), Delta()]:
        with pytest.raises(Cancelled):
            store.lock("x").acquire(timeout=timeout)

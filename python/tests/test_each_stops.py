"""A call of `each` that meets an outage, or stops during a success, which is when a slot claims its next item."""

import asyncio
import threading
from concurrent.futures import Future

import pytest

import leaselock
from conftest import PATIENCE, eventually
from leaselock.testing import FakeStore

# A TTL so long that no lease expires during a test, so only a release can free an item.
LONG = 3600


def in_background(function):
    """Calls `function` on a daemon thread, so that a call that hangs only fails its test."""
    future = Future()

    def call():
        try:
            future.set_result(function())
        except BaseException as error:
            future.set_exception(error)

    threading.Thread(target=call, daemon=True).start()
    return future


def state_of(store, item):
    return store.once(f"job/{item}").inspect()["state"]


def during_success_of(item, action, monkeypatch):
    """Calls `action` once the store has the item's success, and before its slot asks for another item."""
    conclude = leaselock.Run._conclude

    def act_and_conclude(run, *arguments):
        if run.key == f"job/{item}":
            action()
        conclude(run, *arguments)

    monkeypatch.setattr(leaselock.Run, "_conclude", act_and_conclude)


def assert_released_unused(store, item):
    eventually("the next item is released", lambda: state_of(store, item) != "held")
    assert [hold["ended"] for hold in store.once(f"job/{item}").inspect()["history"]] == ["abandoned"]
    assert store.each("job", max_attempts=1).run([item], str)["ran_here"] == 1


@pytest.mark.parametrize("kind", [KeyboardInterrupt, SystemExit, OSError])
@pytest.mark.parametrize("concurrency", [1, 2])
def test_exception_during_a_success_releases_the_next_item(store, monkeypatch, concurrency, kind):
    *first, following = range(concurrency + 1)
    all_running, is_claimed, begun = threading.Barrier(concurrency), threading.Event(), []

    def work(item):
        begun.append(item)
        all_running.wait(PATIENCE)
        assert item == 0 or is_claimed.wait(PATIENCE)

    def stop():
        eventually("the next item is claimed", lambda: state_of(store, following) != "absent")
        is_claimed.set()
        # The other slot then has nothing to do but wait for this one.
        eventually("the other item is done", lambda: state_of(store, first[-1]) == "done")
        raise kind

    during_success_of(0, stop, monkeypatch)
    call = in_background(lambda: store.each("job", ttl=LONG).run([*first, following], work, concurrency=concurrency))

    # The future keeps the traceback alive, and with it the call's handle.
    assert type(call.exception(PATIENCE)) is kind
    assert sorted(begun) == first
    assert_released_unused(store, following)


@pytest.mark.parametrize("how", ["cancel", "raise"])
@pytest.mark.parametrize("concurrency", [1, 2])
def test_task_that_stops_during_a_success_releases_the_next_item(store, monkeypatch, concurrency, how):
    *first, following = range(concurrency + 1)
    begun = []

    async def main():
        all_running, is_claimed = asyncio.Barrier(concurrency), asyncio.Event()

        async def work(item):
            begun.append(item)
            await all_running.wait()
            if item != 0:
                await is_claimed.wait()

        def stop():
            eventually("the next item is claimed", lambda: state_of(store, following) != "absent")
            is_claimed.set()
            if how == "raise":
                raise OSError
            call.cancel()

        during_success_of(0, stop, monkeypatch)
        each = store.each("job", ttl=LONG)
        call = asyncio.ensure_future(each.run_async([*first, following], work, concurrency=concurrency))
        try:
            await call
        except (OSError, asyncio.CancelledError) as error:
            return error

    # The traceback keeps the call's handle alive.
    error = in_background(lambda: asyncio.run(main())).result(PATIENCE)

    assert type(error) is (OSError if how == "raise" else asyncio.CancelledError)
    assert sorted(begun) == first
    assert_released_unused(store, following)


def test_item_that_ends_after_another_has_stopped_the_call_claims_nothing(store):
    both_running, has_stopped = threading.Barrier(2), Future()

    def work(item):
        both_running.wait(PATIENCE)
        if item == 0:
            has_stopped.set_result(threading.current_thread())
            raise KeyboardInterrupt
        has_stopped.result(PATIENCE).join(PATIENCE)

    with pytest.raises(KeyboardInterrupt):
        store.each("job", ttl=LONG).run(range(3), work, concurrency=2)

    assert [state_of(store, item) for item in (1, 2)] == ["done", "absent"]


def run_on_threads(each, items, work):
    return each.run(items, work, concurrency=3)


def run_on_tasks(each, items, work):
    return asyncio.run(each.run_async(items, lambda item: asyncio.to_thread(work, item), concurrency=3))


@pytest.mark.parametrize("run", [run_on_threads, run_on_tasks])
def test_all_slots_go_on_after_an_outage_during_an_item(run):
    all_running = threading.Barrier(3)

    with FakeStore(skip_waits=False) as fake:
        elsewhere = [fake.other_process.once(f"job/{item}", ttl=LONG).start() for item in (1, 2)]

        def work(item):
            if item == 0:
                # The other two slots poll their items meanwhile, for longer than an idle call would.
                fake.start_outage()
                for _ in range(120):
                    fake.advance(1)
                fake.end_outage()
                for other in elsewhere:
                    other.abandon()
                eventually("the other slots have items", lambda: fake.advance(1) or all_running.n_waiting == 2)
            all_running.wait(PATIENCE)

        assert run(fake.store.each("job", ttl=LONG, max_failures=1), range(3), work)["ran_here"] == 3


@pytest.mark.parametrize("run", [run_on_threads, run_on_tasks])
def test_all_slots_stop_after_an_outage_without_a_running_item(run):
    begun = []

    with FakeStore() as fake:
        fake.start_outage()
        call = in_background(lambda: run(fake.store.each("job"), range(3), begun.append))

        assert isinstance(call.exception(PATIENCE), leaselock.Unavailable)
    assert begun == []

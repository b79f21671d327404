"""Cancelled async work finishes its cleanup under the lease, and nothing keeps running after the lease is lost."""

import asyncio
import contextlib
import threading

import anyio
import anyio.lowlevel
import anyio.to_thread
import pytest
from conftest import FAST_RENEWAL, PATIENCE

import leaselock


def run(main):
    return asyncio.run(asyncio.wait_for(main, PATIENCE))


#: The ways to run `work`, each with the number of concurrent calls that it makes.
CALLS = {
    "lock": (1, lambda store, work: store.lock("x")(work)()),
    "once": (1, lambda store, work: store.once("x").run_async(work)),
    "once in a lock": (1, lambda store, work: store.lock("y")(store.once("x")(work))()),
    "each": (1, lambda store, work: store.each("x").run_async("a b".split(), lambda _: work())),
    "each at once": (
        3,
        lambda store, work: store.each("x").run_async("a b c".split(), lambda _: work(), concurrency=3),
    ),
    "lead": (1, lambda store, work: store.election("x").lead_async(lambda _: work())),
}


@pytest.mark.parametrize("form", CALLS)
def test_cleanup_ends_although_anyio_repeats_its_cancellation(store, form):
    count, call = CALLS[form]
    begun, cleaned = [], []

    async def main():
        scope = anyio.CancelScope()

        async def work():
            begun.append(True)
            if len(begun) == count:
                scope.cancel()
            try:
                await anyio.sleep_forever()
            finally:
                # This is how httpx closes its connections.
                with anyio.CancelScope(shield=True):
                    for _ in range(100):
                        await anyio.lowlevel.checkpoint()
                    cleaned.append(True)

        with scope:
            await call(store, work)
        assert scope.cancelled_caught
        assert len(cleaned) == count

    run(main())


@pytest.mark.parametrize("form", ["once", "each", "each at once", "once in a lock"])
@pytest.mark.parametrize("shield", ["scope", "thread"])
def test_work_that_finishes_inside_a_shield_of_anyio_is_done(store, form, shield):
    count, call = CALLS[form]
    begun, finished = [], []

    async def main():
        scope, is_cancelled = anyio.CancelScope(), threading.Event()

        async def cancel():
            while len(begun) < count:
                await asyncio.sleep(0.001)
            scope.cancel()
            for _ in range(100):
                await asyncio.sleep(0)
            is_cancelled.set()

        async def pay():
            if shield == "thread":
                await anyio.to_thread.run_sync(lambda: begun.append(True) or is_cancelled.wait(PATIENCE))
            else:
                begun.append(True)
                with anyio.CancelScope(shield=True):
                    await asyncio.shield(cancelling)
            finished.append(True)

        cancelling = asyncio.ensure_future(cancel())
        with scope:
            await call(store, pay)
        assert scope.cancelled_caught and len(finished) == count

    run(main())
    assert [store.once(key).inspect()["state"] for key in ["x", "x/a", "x/b", "x/c"]].count("done") == count


@pytest.mark.parametrize("form", ["once", "each", "each at once", "once in a lock"])
def test_shielded_work_whose_subtask_is_cancelled_is_not_done(store, form):
    async def main():
        scope, is_cut_short = anyio.CancelScope(), anyio.Event()

        async def upload():
            try:
                scope.cancel()
                await anyio.sleep_forever()
            finally:
                is_cut_short.set()

        async def work():
            async with anyio.create_task_group() as group:
                group.start_soon(upload)
                with anyio.CancelScope(shield=True):
                    await is_cut_short.wait()
                    await asyncio.sleep(0)

        with scope:
            await CALLS[form][1](store, work)
        assert scope.cancelled_caught and is_cut_short.is_set()

    run(main())
    assert "done" not in [store.once(key).inspect()["state"] for key in ["x", "x/a", "x/b", "x/c"]]


@pytest.mark.parametrize("cancel", ["anyio", "anyio, caught by the work", "asyncio", "both"])
def test_work_that_a_cancellation_reaches_is_not_done(store, cancel):
    async def main():
        scope = anyio.CancelScope()

        async def work():
            if cancel != "asyncio":
                scope.cancel()
            with (
                anyio.CancelScope(shield=cancel in ("asyncio", "both")),
                contextlib.suppress(*[asyncio.CancelledError] * ("caught" in cancel)),
            ):
                for _ in range(100):
                    await asyncio.sleep(0)
                timeout.reschedule(0)
                await anyio.sleep_forever()

        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(None) as timeout:
                with scope:
                    await store.once("x").run_async(work)
        assert timeout.expired() == (cancel in ("asyncio", "both"))

    run(main())
    assert store.once("x", timeout=PATIENCE).run(lambda: "again") == "again"


def test_second_cancellation_of_asyncio_reaches_the_cleanup(store):
    async def main():
        working, cleaning = asyncio.Event(), asyncio.Event()

        async def work():
            try:
                working.set()
                await asyncio.Future()
            finally:
                cleaning.set()
                await asyncio.Future()

        call = asyncio.ensure_future(store.once("x").run_async(work))
        for event in working, cleaning:
            await event.wait()
            call.cancel()
        await asyncio.wait({call})
        assert call.cancelled()

    run(main())


def test_payment_that_has_handled_a_failed_task_group_is_charged_once(store):
    """If the work ran in its caller's task, every call would charge again. See the docstring of `_asyncio.py`."""
    charges = []

    async def notify():
        await asyncio.sleep(0)
        raise ConnectionError

    @store.once("pay")
    async def pay():
        charges.append(True)
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(notify())
        except* ConnectionError:
            pass
        return "receipt"

    async def main():
        return [await pay() for _ in range(3)]

    assert run(main()) == ["receipt"] * 3
    assert len(charges) == 1


@pytest.mark.parametrize("tool", ["lock", "once"])
def test_loss_stops_the_cleanup_of_cancelled_work(store, tool):
    async def main():
        working, cleaning = asyncio.Event(), asyncio.Event()
        leased = getattr(store, tool)("x", renew_every=FAST_RENEWAL)

        @leased
        async def work():
            try:
                working.set()
                await asyncio.Future()
            finally:
                cleaning.set()
                await asyncio.Future()

        call = asyncio.ensure_future(work())
        await working.wait()
        call.cancel()
        await cleaning.wait()
        await leased.break_lease_async(force=True)
        await asyncio.wait({call})
        assert call.cancelled()

    run(main())


@pytest.mark.parametrize("start", [asyncio.ensure_future, asyncio.gather])
def test_future_is_ended_if_the_lease_is_lost_already(store, start):
    async def main():
        lock = store.lock("x", renew_every=FAST_RENEWAL)
        guard = await lock.acquire_async()
        await lock.break_lease_async(force=True)
        await guard.lost_async()

        upload = asyncio.ensure_future(asyncio.Event().wait())
        with pytest.raises(leaselock.Lost):
            await guard.run_async(start(upload))
        assert upload.cancelled()

    run(main())

"""Locks in asyncio."""

import asyncio
import contextlib
import gc
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime, timedelta, timezone

import pytest

import leaselock
from conftest import FAST_RENEWAL, PATIENCE, SHORT_TTL, eventually


def run(main):
    return asyncio.run(asyncio.wait_for(main, PATIENCE))


def test_async_with_acquires_and_releases(url):
    async def main():
        store = leaselock.open(url)
        async with store.lock("x", ttl=30) as guard:
            assert guard.is_held
            assert await store.lock("x").try_acquire_async() is None
            with pytest.raises(leaselock.Timeout):
                await store.lock("x").acquire_async(timeout=0.1)
            await guard.renew_async()
            await guard.set_payload_async([1])
            assert (await store.lock("x").inspect_async())["payload"] == [1]
        assert not guard.is_held

    run(main())


def test_waiting_does_not_block_the_event_loop(store):
    async def main():
        ticks = 0
        held = store.lock("x").acquire()
        waiting = asyncio.ensure_future(store.lock("x").acquire_async())
        while ticks < 20:
            await asyncio.sleep(0.01)
            ticks += 1
        assert not waiting.done()
        await held.release_async()
        assert (await waiting).is_held

    run(main())


def test_tasks_exclude_each_other(store):
    async def main():
        inside, most = 0, 0
        lock = store.lock("x")

        async def work():
            nonlocal inside, most
            for _ in range(5):
                async with lock:
                    inside += 1
                    most = max(most, inside)
                    await asyncio.sleep(0)
                    inside -= 1

        await asyncio.gather(*(work() for _ in range(8)))
        assert most == 1

    run(main())


def test_cancelled_wait_leaves_no_lock(store):
    async def main():
        held = store.lock("x").acquire()
        waiting = asyncio.ensure_future(store.lock("x").acquire_async())
        await asyncio.sleep(0.05)
        waiting.cancel()
        with pytest.raises(asyncio.CancelledError):
            await waiting
        await held.release_async()
        async with store.lock("x", timeout=PATIENCE):
            pass

    run(main())


def test_cancellation_right_after_acquiring_releases_the_lock(store):
    """The waiting task gets the lock and is cancelled in the same iteration of the event loop."""

    async def main():
        lock = store.lock("x", polling=leaselock.Polling.fast())
        held = await store.lock("x").acquire_async()

        async def work():
            async with lock:
                raise AssertionError("the task was cancelled before")

        working = asyncio.ensure_future(work())
        await asyncio.sleep(0.05)
        held.release()
        # Block the event loop, so that it handles the grant and the cancellation in one iteration.
        eventually("the lock is acquired", lambda: store.lock("x").inspect()["state"] == "held")
        time.sleep(0.2)
        asyncio.get_running_loop().call_soon(working.cancel)
        with pytest.raises(asyncio.CancelledError):
            await working
        async with store.lock("x", timeout=PATIENCE / 2):
            pass

    run(main())


def test_end_of_the_event_loop_releases_the_lock(shared_url):
    store = leaselock.open(shared_url)

    async def main():
        tasks.append(asyncio.ensure_future(store.lock("x").acquire_async()))
        await asyncio.sleep(0)

    tasks = []
    run(main())
    with store.lock("x", ttl=30, timeout=PATIENCE) as guard:
        assert guard.is_held


def test_calls_are_coroutines(store):
    guard = asyncio.run(store.lock("x").acquire_async())
    assert asyncio.run(guard.release_async()) is True

    async def main():
        guard = await asyncio.create_task(store.lock("x").acquire_async())
        assert guard.is_held
        again = guard.release_async()
        assert await again is True
        with pytest.raises(RuntimeError):
            await again

    run(main())


def test_loss_is_reported_while_the_event_loop_is_blocked(store):
    reasons = []

    async def main():
        guard = await store.lock("x", renew_every=FAST_RENEWAL).acquire_async()
        guard.on_lost(reasons.append)
        store.lock("x").break_lease(force=True)
        end = time.monotonic() + PATIENCE
        while not reasons and time.monotonic() < end:
            time.sleep(0.01)
        assert reasons

    run(main())


def test_lease_at_risk_is_reported(store):
    async def main():
        guard = await store.lock("x", ttl=SHORT_TTL, auto_renew=False).acquire_async()
        assert await guard.at_risk_async() is True  # Half of the TTL passes without a renewal.
        assert guard.is_at_risk or not guard.is_held
        await guard.lost_async()
        assert await guard.at_risk_async() is False
        async with store.lock("y", ttl=30) as guard:
            waiting = asyncio.ensure_future(guard.at_risk_async())
            await asyncio.sleep(0)
        assert await waiting is False

    run(main())


def test_holder_learns_of_a_waiter(url):
    async def main():
        store = leaselock.open(url)
        guard = await store.lock("x", fair=True).acquire_async()
        assert guard.wanted_since is None
        waiting = asyncio.ensure_future(leaselock.open(url).lock("x", fair=True).acquire_async())
        while not (await store.lock("x").inspect_async())["waiters"]:
            await asyncio.sleep(0.01)
        wanted = asyncio.ensure_future(guard.wanted_async())
        await guard.renew_async()
        since = await wanted
        assert since == guard.wanted_since and abs(datetime.now(timezone.utc) - since) < timedelta(seconds=PATIENCE)
        await guard.release_async()
        after = await waiting
        wanted = asyncio.ensure_future(after.wanted_async())
        await after.release_async()
        assert await wanted is None and await after.wanted_async() is None

    run(main())


def test_each_waiting_method_has_a_coroutine():
    # These methods need no twin, because they either don't wait or exist only for asyncio.
    plain = {
        leaselock.Guard: {
            *("check", "on_lost", "fence", "mark_failed", "mark_interrupted", "confirm_at_each_renewal"),
            *("lost_async", "at_risk_async", "run_async", "wanted_async"),
        },
        leaselock.Lock: set(),
        leaselock.Election: {"observe", "lead_async"},
        leaselock.Fence: set(),
        leaselock.Claimed: set(),
        leaselock.Objects: set(),
        leaselock.Once: set(),
        leaselock.Run: {"check", "on_lost", "fence", "lost_async"},
        leaselock.Store: {
            *("lock", "read_lock", "write_lock", "semaphore", "lock_all", "election", "once"),
            *("once_per", "each", "list", "list_once", "names", "objects"),
        },
    }
    for kind, known in plain.items():
        names = {name for name in dir(kind) if not name.startswith("_") and callable(getattr(kind, name))}
        waiting = {name for name in names - known if not name.endswith("_async")}
        assert {f"{name}_async" for name in waiting} == {n for n in names - known if n.endswith("_async")}, kind


def test_writers_detached_leases_and_semaphores_in_asyncio(store):
    async def main():
        writer = await store.write_lock("w").acquire_async()
        async with await writer.downgrade_async() as reader:
            assert reader.is_held and reader.loss is None
        left = await (await store.lock("x", ttl=30, auto_renew=False).acquire_async()).detach_async()
        async with await store.lock("x").resume_async(left["holder"]) as guard:
            assert guard.token == left["token"]
        left = await (await store.lock("x", ttl=30, auto_renew=False).acquire_async()).detach_async()
        await store.lock("x").release_detached_async(left["holder"])
        async with store.semaphore("s", 3):
            await store.semaphore("s", 3).resize_async(4)
        held = await store.lock("x", owner="me").acquire_async()
        broken = await store.lock("x").break_lease_async(expect=held.token, reason="test")
        assert (
            broken["holder"]["id"] == held.id and "me" in broken["holder"]["owner"]["label"] and not broken["repaired"]
        )

    run(main())


def test_objects_and_fences_in_asyncio(store):
    async def main():
        objects = store.objects()
        await objects.put_new_async("data/a", b"1")
        with pytest.raises(leaselock.AlreadyExists):
            await objects.put_new_async("data/a", b"2")
        assert await objects.update_async("data/a", lambda old: old + b"2") == b"12"
        assert await objects.read_async("data/a") == b"12"
        async with store.lock("x") as guard:
            claimed = await guard.fence().claim_async("data/b")
            await claimed.put_async(b"3")
            assert claimed.data == b"3"
            await guard.fence().put_fenced_async("data/c", b"4")
            await guard.fence().put_new_async("data/d", b"5")
        assert await objects.read_async("data/b") == b"3"

    run(main())


def test_lists_diagnosis_and_shutdown_in_asyncio(store):
    async def main():
        for name in "abc":
            await (await store.lock(f"l/{name}").acquire_async()).release_async()
        assert sorted([info["name"] async for info in store.list("l/")]) == ["l/a", "l/b", "l/c"]
        assert sorted([name async for name in store.names("l/")]) == ["l/a", "l/b", "l/c"]
        assert (await store.diagnose_async())["fit"] is True
        await store.shutdown_async()
        with pytest.raises(leaselock.ShutDown):
            await store.lock("x").acquire_async()

    run(main())


def test_work_is_run_once(store):
    runs = []

    @store.once("pay/{order}")
    async def pay(order):
        await asyncio.sleep(0)
        runs.append(order)
        return {"paid": order}

    async def main():
        paid = await asyncio.gather(*(pay(7) for _ in range(4)))
        assert paid == [{"paid": 7}] * 4 and runs == [7]
        once = store.once("pay/7")
        assert (await once.inspect_async())["state"] == "done"
        await once.forget_async(force=True)
        assert await pay(order=7) == {"paid": 7} and runs == [7, 7]

        async def fail():
            raise OSError("the disk is full")

        with pytest.raises(OSError, match="disk"):
            await store.once("x").run_async(fail)
        assert (await store.once("x").inspect_async())["state"] == "failed"

    run(main())


def test_work_that_ends_during_its_cancellation_does_not_run_again(store):
    async def main():
        once = store.once("pay/7")

        async def pay():
            paying.cancel()
            return {"paid": 7}

        paying = asyncio.ensure_future(once.run_async(pay))
        with pytest.raises(asyncio.CancelledError):
            await paying
        assert await once.run_async(asyncio.sleep, PATIENCE) == {"paid": 7}

    run(main())


def test_lost_lease_cancels_work(store):
    async def main():
        ended = []

        async def work():
            try:
                await asyncio.sleep(PATIENCE)
            except asyncio.CancelledError:
                ended.append(True)
                raise

        guard = await store.lock("x", ttl=SHORT_TTL, renew_every=FAST_RENEWAL).acquire_async()
        working = asyncio.ensure_future(guard.run_async(work()))
        lost = guard.lost_async()
        await asyncio.sleep(0)
        await store.lock("x").break_lease_async(force=True)
        with pytest.raises(leaselock.Lost, match="broken|lost"):
            await working
        assert ended == [True] and await lost == guard.loss
        # Even if the work ignores its cancellation, its result is discarded.
        guard = await store.lock("x", renew_every=FAST_RENEWAL).acquire_async()

        async def stubborn():
            try:
                await asyncio.sleep(PATIENCE)
            except asyncio.CancelledError:
                return "done"

        working = asyncio.ensure_future(guard.run_async(stubborn()))
        await asyncio.sleep(0)
        await store.lock("x").break_lease_async(force=True)
        with pytest.raises(leaselock.Lost):
            await working

    run(main())


def test_work_under_a_held_lease_is_not_cancelled(store):
    async def main():
        async def work(fails=False):
            await asyncio.sleep(0.01)
            if fails:
                raise OSError("the disk is full")
            return 7

        async with store.lock("x") as guard:
            assert await guard.run_async(work()) == 7
            with pytest.raises(OSError, match="disk"):
                await guard.run_async(work(fails=True))
            working = asyncio.ensure_future(guard.run_async(asyncio.sleep(PATIENCE)))
            await asyncio.sleep(0.01)
            working.cancel()
            with pytest.raises(asyncio.CancelledError):
                await working
            assert guard.is_held

        async def release(guard):
            await guard.release_async()
            await asyncio.sleep(0.01)
            return 8

        guard = await store.lock("x").acquire_async()
        assert await guard.run_async(release(guard)) == 8
        assert await guard.lost_async() is None

    run(main())


@pytest.mark.parametrize("end", ["shutdown", "decorator", "blocking", "late release"])
def test_work_is_cancelled_when_a_shutdown_releases_the_lock(store, end):
    async def main():
        ended = []

        async def work():
            if end == "blocking":
                return store.shutdown()
            if end == "late release":
                store.shutdown()
                guard.release()
            ended.append(asyncio.ensure_future(store.shutdown_async()))
            await asyncio.sleep(PATIENCE)
            pytest.fail("the work went on without the lock")

        with pytest.raises(leaselock.Lost, match="has ended"):
            if end == "decorator":
                await store.lock("x")(work)()
            else:
                guard = await store.lock("x").acquire_async()
                await guard.run_async(work())
        await asyncio.gather(*ended)

    run(main())


def test_work_that_ends_just_before_a_shutdown_has_a_result(store):
    async def main():
        done = asyncio.Event()

        async def work():
            done.set()
            return 7

        guard = store.lock("x").acquire()
        working = asyncio.ensure_future(guard.run_async(work()))
        await done.wait()
        store.shutdown()
        assert await working == 7

    run(main())


def test_leader_starts_again_in_each_term(store):
    async def main():
        election = store.election("x", renew_every=FAST_RENEWAL, owner="me", payload={"at": "here"})
        terms = []

        async def reconcile(guard):
            terms.append(guard.token)
            if len(terms) == 1:
                await store.lock("x").break_lease_async(force=True)
                await asyncio.sleep(PATIENCE)
            return "done"

        assert await election.lead_async(reconcile) == "done"
        assert len(terms) == 2 and terms[0] < terms[1]
        assert await election.leader_async() is None

        async def fail(guard):
            raise leaselock.Lost("of something else")

        with pytest.raises(leaselock.Lost, match="something else"):
            await election.lead_async(fail)
        assert await election.leader_async() is None

    run(main())


def test_stop_ends_a_standby_and_lets_a_leader_finish(store):
    async def main():
        stop, leads, batch_ends = asyncio.Event(), asyncio.Event(), asyncio.Event()

        async def work(guard):
            leads.set()
            await batch_ends.wait()
            return "finished"

        leader = asyncio.ensure_future(store.election("x").lead_async(work, stop=stop))
        await leads.wait()
        standby, cancelled = (asyncio.ensure_future(store.election("x").lead_async(work, stop=stop)) for _ in range(2))
        await store.election("x").leader_async()
        cancelled.cancel()
        with pytest.raises(asyncio.CancelledError):
            await cancelled

        stop.set()
        assert await standby is None and not leader.done()
        batch_ends.set()
        assert await leader == "finished"
        info = store.lock("x").inspect()
        assert info["state"] == "free" and [term["ended"] for term in info["history"]] == ["released"]
        assert await store.election("x").lead_async(work, stop=stop) is None

    run(main())


def test_loss_after_the_stop_starts_no_new_term(store):
    async def main():
        stop = asyncio.Event()

        async def work(guard):
            stop.set()
            await store.lock("x").break_lease_async(force=True)
            await asyncio.sleep(PATIENCE)

        with pytest.raises(leaselock.Lost):
            await store.election("x", renew_every=FAST_RENEWAL).lead_async(work, stop=stop)

    run(main())


def test_observe_follows_the_leader(store):
    async def main():
        election = store.election("x", owner="me", payload={"at": "here"})
        seen = election.observe()
        assert await seen.__anext__() is None
        async with election as guard:
            leader = await seen.__anext__()
            assert leader["term"] == guard.token and leader["id"] == guard.id
            assert leader["payload"] == {"at": "here"} and leader["owner"]["label"] == "me"
            [holder] = (await election.inspect_async())["holders"]
            assert (leader["owner"], leader["since"]) == (holder["owner"], holder["acquired_at"])
            assert leader == await election.leader_async()
            # Cancelling a reader doesn't lose a change.
            waiting = asyncio.ensure_future(seen.__anext__())
            await asyncio.sleep(0.05)
            waiting.cancel()
        async for leader in seen:
            assert leader is None
            break

    run(main())


def test_reader_that_is_cancelled_as_the_change_arrives_does_not_lose_it(store):
    async def main():
        election = store.election("x")
        seen, witness = election.observe(), election.observe()
        assert await seen.__anext__() is None and next(witness) is None
        waiting = asyncio.ensure_future(seen.__anext__())
        await asyncio.sleep(0)
        # The event loop is blocked from here on, so the change can't be delivered before the cancellation.
        with ThreadPoolExecutor(1) as pool:
            guard = pool.submit(election.acquire).result()
            assert next(witness)["term"] == guard.token
            waiting.cancel()
            assert (await seen.__anext__())["term"] == guard.token
            pool.submit(guard.release).result()

    run(main())


def test_another_task_can_leave_a_block(store):
    """This happens with unfinished async generators, and with exit stacks that another task entered."""

    async def main():
        lock = store.lock("x")

        async def holding():
            async with lock:
                yield

        async for _ in holding():
            break
        gc.collect()
        async with store.lock("x", timeout=PATIENCE):
            pass
        stack = contextlib.AsyncExitStack()
        await asyncio.ensure_future(stack.enter_async_context(lock))
        assert store.lock("x").try_acquire() is None
        await stack.aclose()
        async with store.lock("x", timeout=PATIENCE):
            pass
        with pytest.raises(RuntimeError, match="not been entered"):
            await lock.__aexit__(None, None, None)

    run(main())


def test_cancelled_work_keeps_its_lock_until_it_ends(store):
    """This holds even if the work is cancelled several times."""

    async def main():
        seen, begun = [], asyncio.Event()

        async def work():
            begun.set()
            try:
                await asyncio.sleep(PATIENCE)
            finally:
                for _ in range(5):
                    with contextlib.suppress(asyncio.CancelledError):
                        await asyncio.sleep(0.05)
                seen.append(store.lock("x").try_acquire() is None)

        async def cancel(running):
            task = asyncio.ensure_future(running)
            await begun.wait()
            begun.clear()
            for _ in range(3):
                task.cancel()
                await asyncio.sleep(0.02)
            with pytest.raises(asyncio.CancelledError):
                await task

        async def held():
            async with store.lock("x") as guard:
                await guard.run_async(work())

        async def led(guard):
            await work()

        await cancel(held())
        await cancel(store.election("x", timeout=PATIENCE).lead_async(led))
        assert seen == [True, True]

        async def once():
            begun.set()
            with contextlib.suppress(asyncio.CancelledError):
                await asyncio.sleep(PATIENCE)
            await asyncio.sleep(0.1)
            seen.append(store.once("y").inspect()["state"])

        await cancel(store.once("y").run_async(once))
        assert seen[2:] in ([], ["held"])

    run(main())


def test_work_does_not_start_without_its_lock(store):
    async def main():
        begun = []

        async def work():
            begun.append(True)

        guard = await store.lock("x").acquire_async()
        await guard.release_async()
        with pytest.raises(leaselock.Lost, match="ended"):
            await guard.run_async(work())
        with pytest.raises(leaselock.Lost):
            async with guard:
                begun.append(True)
        assert begun == []

    run(main())


def test_exception_of_cancelled_work_is_the_cause_of_lost(store):
    async def main():
        async def work():
            try:
                await asyncio.sleep(PATIENCE)
            finally:
                raise OSError("the disk is full")

        guard = await store.lock("x", renew_every=FAST_RENEWAL).acquire_async()
        working = asyncio.ensure_future(guard.run_async(work()))
        await asyncio.sleep(0.01)
        await store.lock("x").break_lease_async(force=True)
        with pytest.raises(leaselock.Lost) as lost:
            await working
        assert isinstance(lost.value.__cause__, OSError)

    run(main())


def test_waiting_callbacks_delay_nothing_else(store):
    """A callback that blocks delays neither other callbacks nor coroutines."""

    async def main():
        loop = asyncio.get_running_loop()
        told = []
        held = store.lock("other").acquire()

        async def awaiting():
            async with store.lock("third"):
                told.append("third")

        async def acquired():
            async with store.lock("free", timeout=PATIENCE):
                return True

        def waits(reason):
            with store.lock("other"):
                told.append("other")

        guards = [await store.lock(f"l/{number}", renew_every=FAST_RENEWAL).acquire_async() for number in range(3)]
        guards[0].on_lost(waits)
        guards[1].on_lost(lambda reason: asyncio.run_coroutine_threadsafe(awaiting(), loop).result())
        guards[2].on_lost(lambda reason: told.append("at once"))
        for guard in guards:
            await store.lock(guard.name).break_lease_async(force=True)
        for guard in guards:
            await guard.lost_async()
        assert await acquired()
        while len(told) < 2:
            await asyncio.sleep(0.01)
        assert sorted(told) == ["at once", "third"]
        held.release()
        while len(told) < 3:
            await asyncio.sleep(0.01)

    run(main())


def test_update_function_can_wait_for_a_lock(url):
    store = leaselock.open(url)

    async def main():
        held = await store.lock("x").acquire_async()

        def change(old):
            with store.lock("x", timeout=PATIENCE):
                return b"[]"

        changing = asyncio.ensure_future(store.objects().update_async("data/x", change))
        await asyncio.sleep(0.05)
        async with store.lock("y"):
            pass
        await held.release_async()
        assert await changing == b"[]"
        for _ in range(3):
            nested = await store.objects().update_async("data/x", lambda old: b"[" + old + b"]")
        assert nested == b"[[[[]]]]"

    run(main())


def test_closed_coroutines_leave_no_locks(store):
    """Coroutines are closed when their event loop ends, and can't await anything at that point."""

    async def main():
        async def work(_=None):
            await asyncio.sleep(PATIENCE)

        guard = await store.lock("x").acquire_async()
        for begun in [
            guard.run_async(work()),
            store.election("y").lead_async(work),
            store.once("z").run_async(work),
        ]:
            begun.send(None)
            await asyncio.sleep(0.05)
            begun.close()
        assert guard.is_held
        await guard.release_async()
        async with store.election("y", timeout=PATIENCE):
            pass
        assert await store.once("z", timeout=PATIENCE).run_async(asyncio.sleep, 0) is None

    run(main())

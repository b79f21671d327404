"""Nothing new starts inside a lock that was lost."""

import asyncio
import contextlib
import contextvars
from concurrent.futures import ThreadPoolExecutor

import pytest

import leaselock
from conftest import PATIENCE
from leaselock.testing import FakeStore


@pytest.fixture
def fake():
    with FakeStore(skip_waits=False) as fake:
        yield fake


def in_asyncio(work):
    async def working(*_):
        work()

    return working


def batch(store):
    return store.each("job", max_attempts=1)


#: Each runs `work()` under the key "job/a".
FORMS = {
    "once": lambda store, work: store.once("job/a").run(work),
    "once in asyncio": lambda store, work: asyncio.run(store.once("job/a").run_async(in_asyncio(work))),
    "start": lambda store, work: store.once("job/a").start().finish(work()),
    "once_per": lambda store, work: store.once_per("job/a", "3650d", timezone="UTC").run(work),
    "each": lambda store, work: batch(store).run(["a"], lambda _: work()),
    "each on threads": lambda store, work: batch(store).run(["a"], lambda _: work(), concurrency=2),
    "each in asyncio": lambda store, work: asyncio.run(batch(store).run_async(["a"], in_asyncio(work), concurrency=2)),
}


@contextlib.contextmanager
def broken_lock(fake):
    with contextlib.suppress(leaselock.Lost), fake.store.lock("outer"):
        fake.lose_lease("outer")
        yield


@pytest.mark.parametrize("form", FORMS)
def test_work_does_not_start_and_uses_no_attempt(fake, form):
    calls = []
    with broken_lock(fake), pytest.raises(leaselock.Lost) as raised:
        FORMS[form](fake.store, lambda: calls.append(1))

    assert (calls, raised.value.reason, raised.value.has_result) == ([], "broken", False)
    options = {"max_attempts": 1, "timeout": PATIENCE}
    if form == "once_per":
        assert fake.store.once_per("job/a", "3650d", timezone="UTC", **options).start().attempt == 1
    else:
        assert fake.store.once("job/a", **options).start().attempt == 1


def test_batch_stops_after_the_item_during_which_the_lock_was_lost(fake):
    with pytest.raises(leaselock.Lost), fake.store.lock("outer"):
        batch(fake.store).run(range(9), lambda _: fake.lose_lease("outer"))

    assert batch(fake.store).run(range(9), int)["ran_here"] == 8


@pytest.mark.parametrize("form", FORMS)
def test_work_that_catches_the_refusal_of_a_step_is_not_done(fake, form):
    def steps():
        fake.lose_lease("outer")
        with contextlib.suppress(leaselock.Lost):
            FORMS[form](fake.store, int)
        return "partial"

    with pytest.raises(leaselock.Lost) as raised, fake.store.lock("outer"):
        fake.store.once("steps").run(steps)

    assert raised.value.result == "partial" and fake.store.once("steps").inspect()["state"] != "done"


def test_earlier_result_and_a_lock_for_cleanup_are_still_available(fake):
    fake.store.once("paid").run(lambda: "receipt")
    seen = []
    with broken_lock(fake), fake.store.lock("cleanup") as guard:
        seen += [guard.is_held, fake.store.once("paid").run(int)]

    assert seen == [True, "receipt"]


def test_lock_that_was_waiting_is_refused_and_freed(fake):
    busy, inner = fake.make_busy("inner"), fake.store.lock("inner")

    async def main():
        with contextlib.suppress(leaselock.Lost):
            async with fake.store.lock("outer"):
                waiting = asyncio.ensure_future(inner.acquire_async())
                fake.lose_lease("outer")
                busy.release()
                await asyncio.wait({waiting})
        return waiting.exception()

    assert asyncio.run(main()).reason == "broken"
    inner.acquire(timeout=PATIENCE).release()


def test_leader_does_not_campaign_again(fake):
    terms = []

    async def lead(guard):
        terms.append(guard.token)
        if len(terms) == 1:
            fake.lose_lease("outer")
            fake.lose_lease("leader")
            await asyncio.Future()

    async def main():
        async with fake.store.lock("outer"):
            await fake.store.election("leader").lead_async(lead)

    with pytest.raises(leaselock.Lost):
        asyncio.run(main())
    assert len(terms) == 1


def test_lock_is_seen_again_after_many_inner_blocks_have_ended(fake):
    with broken_lock(fake), pytest.raises(leaselock.Lost):
        with contextlib.ExitStack() as stack:
            for number in range(40):
                stack.enter_context(fake.store.lock(f"inner/{number}"))
        fake.store.once("job/a").run(int)

    assert fake.store.once("job/a").inspect()["state"] != "done"


def test_shutdown_counts_as_a_loss_only_until_the_block_ends(fake):
    once = fake.other_process.once("job/a", timeout=PATIENCE)
    with contextlib.suppress(leaselock.Lost), fake.store.lock("outer") as guard:
        fake.store.shutdown()
        with pytest.raises(leaselock.Lost):
            once.run(lambda: "inside")

    assert not guard.is_held and once.run(lambda: "after") == "after"


def test_other_threads_and_guards_without_a_block_are_not_affected(fake):
    bare = fake.store.lock("bare").acquire()
    fake.lose_lease("bare")
    with broken_lock(fake), ThreadPoolExecutor(1) as pool:
        other = pool.submit(contextvars.Context().run, fake.store.once("other").run, lambda: 1)

    assert not bare.is_held and other.result() == fake.store.once("own").run(lambda: 1) == 1

"""A scheduled job that was broken or replaced starts no key or item."""

import asyncio
import contextlib
import contextvars
from collections.abc import Callable, Iterator
from typing import Any

import pytest

import leaselock
from conftest import PATIENCE
from leaselock import Once, Store
from leaselock.testing import FakeStore

Work = Callable[[], Any]


@pytest.fixture
def fake() -> Iterator[FakeStore]:
    with FakeStore() as fake:
        yield fake


def nightly(store: Store) -> Once:
    return store.once_per("nightly", "3650d", timezone="UTC", timeout=PATIENCE)


def step(store: Store) -> Once:
    return store.once("load/a", max_attempts=1, timeout=PATIENCE)


def batch(store: Store) -> leaselock.Each:
    return store.each("load", max_attempts=1)


def in_asyncio(work: Work) -> Callable[..., Any]:
    async def working(*_: object) -> None:
        work()

    return working


def in_block(once: Once, work: Work) -> None:
    with once.start() as run:
        run.finish(work())


async def in_async_block(once: Once, work: Work) -> None:
    async with await once.start_async() as run:
        await run.finish_async(work())


def without_block(once: Once, work: Work) -> None:
    run = once.start()
    run.finish(work())


#: Each runs `work()` under the key "load/a".
STEPS: dict[str, Callable[[Store, Work], Any]] = {
    "once": lambda store, work: step(store).run(work),
    "decorator": lambda store, work: step(store)(lambda: work())(),
    "once in asyncio": lambda store, work: asyncio.run(step(store).run_async(in_asyncio(work))),
    "with start": lambda store, work: in_block(step(store), work),
    "with start in asyncio": lambda store, work: asyncio.run(in_async_block(step(store), work)),
    "start": lambda store, work: without_block(step(store), work),
    "each": lambda store, work: batch(store).run(["a"], lambda _: work()),
    "each on threads": lambda store, work: batch(store).run(["a"], lambda _: work(), concurrency=2),
    "each in asyncio": lambda store, work: asyncio.run(batch(store).run_async(["a"], in_asyncio(work), concurrency=2)),
}

#: Each runs `work()` as the job "nightly".
JOBS: dict[str, Callable[[Store, Work], Any]] = {
    "run": lambda store, work: nightly(store).run(work),
    "decorator": lambda store, work: nightly(store)(lambda: work())(),
    "with start": lambda store, work: in_block(nightly(store), work),
}


def sit_out_outage(fake: FakeStore) -> None:
    fake.start_outage()
    fake.advance(120)
    fake.end_outage()


def break_job(fake: FakeStore) -> None:
    """Leaves the broken entry in the record, where it could still be replaced with a success."""
    nightly(fake.other_process).break_lease(force=True)
    fake.advance(20)


def take_over(fake: FakeStore) -> None:
    """The successor gives the job up, so the first run could still record its success."""
    sit_out_outage(fake)
    # Another process isn't inside the job.
    contextvars.Context().run(nightly(fake.other_process).start).abandon()


def forget(fake: FakeStore) -> None:
    sit_out_outage(fake)
    fake.other_process.forget("nightly", max_keys=1)


ENDINGS = [(break_job, "broken"), (take_over, "taken_over"), (forget, "broken")]


@pytest.mark.parametrize(("end", "reason"), ENDINGS)
@pytest.mark.parametrize("form", STEPS)
@pytest.mark.parametrize("job", JOBS)
def test_job_starts_no_step_and_is_not_recorded(
    fake: FakeStore, job: str, form: str, end: Callable[[FakeStore], None], reason: str
) -> None:
    events = []

    def work() -> str:
        end(fake)
        try:
            STEPS[form](fake.store, lambda: events.append("ran"))
        except leaselock.Lost as error:
            events.append(error.reason)
        return "partial"

    with pytest.raises(leaselock.Lost) as raised:
        JOBS[job](fake.store, work)

    assert (events, raised.value.result) == ([reason], "partial")
    assert nightly(fake.store).inspect()["state"] != "done"
    assert step(fake.store).start().attempt == 1


def test_async_block_starts_no_step_and_is_not_recorded(fake: FakeStore) -> None:
    calls = []

    async def main() -> None:
        async with await nightly(fake.store).start_async() as run:
            break_job(fake)
            with contextlib.suppress(leaselock.Lost):
                await step(fake.store).run_async(in_asyncio(lambda: calls.append(1)))
            await run.finish_async(None)

    with pytest.raises(leaselock.Lost):
        asyncio.run(main())

    assert calls == [] and nightly(fake.store).inspect()["state"] != "done"


def test_batch_stops_after_the_item_during_which_its_job_was_broken(fake: FakeStore) -> None:
    def work(item: int) -> None:
        if not items:
            break_job(fake)
        items.append(item)

    items: list[int] = []
    with pytest.raises(leaselock.Lost):
        nightly(fake.store).run(lambda: batch(fake.store).run(range(9), work))

    assert len(items) == 1
    assert batch(fake.store).run(range(9), int)["ran_here"] == 8


@pytest.mark.parametrize("form", STEPS)
@pytest.mark.parametrize("job", JOBS)
def test_job_that_only_sat_out_an_outage_goes_on(fake: FakeStore, job: str, form: str) -> None:
    def work() -> None:
        sit_out_outage(fake)
        assert nightly(fake.store).inspect()["state"] == "expired"
        STEPS[form](fake.store, int)

    JOBS[job](fake.store, work)

    assert step(fake.store).inspect()["state"] == nightly(fake.store).inspect()["state"] == "done"


@pytest.mark.parametrize("form", STEPS)
def test_key_or_item_that_has_begun_finishes_its_own_steps(fake: FakeStore, form: str) -> None:
    def pay() -> None:
        break_job(fake)
        fake.store.once("receipt").run(int)

    def work(guard: leaselock.Run) -> None:
        STEPS[form](fake.store, pay)
        guard.check()

    with pytest.raises(leaselock.Lost):
        nightly(fake.store).run(work)

    assert step(fake.store).inspect()["state"] == fake.store.once("receipt").inspect()["state"] == "done"


@pytest.mark.parametrize("form", ["once", "with start", "each"])
def test_broken_key_or_item_finishes_its_own_steps(fake: FakeStore, form: str) -> None:
    def pay() -> None:
        fake.lose_lease("load/a")
        fake.store.once("receipt").run(int)

    STEPS[form](fake.store, pay)

    assert step(fake.store).inspect()["state"] == fake.store.once("receipt").inspect()["state"] == "done"


@pytest.mark.parametrize("form", STEPS)
def test_step_fails_with_the_error_of_the_read_and_uses_no_attempt(fake: FakeStore, form: str) -> None:
    calls = []

    def work() -> None:
        sit_out_outage(fake)
        fake.start_outage()
        try:
            STEPS[form](fake.other_process, lambda: calls.append(1))
        finally:
            fake.end_outage()

    with pytest.raises(leaselock.Unavailable):
        nightly(fake.store).run(work)

    assert calls == [] and step(fake.store).start().attempt == 1


def test_earlier_result_and_locks_are_still_available(fake: FakeStore) -> None:
    def work() -> str:
        break_job(fake)
        with fake.store.lock("alert"):
            return step(fake.store).run(str)

    step(fake.store).run(lambda: "earlier")

    assert nightly(fake.store).run(work) == "earlier"


def test_job_without_a_block_stops_nothing(fake: FakeStore) -> None:
    run = nightly(fake.store).start()
    break_job(fake)

    assert not run.is_held and step(fake.store).run(lambda: "ran") == "ran"


def test_tasks_that_outlive_a_refused_job_may_start_only_that_job(fake: FakeStore) -> None:
    async def main() -> None:
        has_ended = asyncio.Event()

        async def build_late() -> None:
            await has_ended.wait()
            with pytest.raises(leaselock.Lost):
                await fake.store.once("load/b").run_async(in_asyncio(int))
            with pytest.raises(leaselock.Lost):
                await batch(fake.store).run_async(["b"], in_asyncio(int))
            assert fake.store.once("load/b").inspect()["state"] == "free"
            await nightly(fake.store).run_async(lambda: fake.store.once("load/b").run_async(in_asyncio(int)))

        with pytest.raises(leaselock.Lost):
            async with await nightly(fake.store).start_async():
                break_job(fake)
                late = asyncio.create_task(build_late())
                await asyncio.gather(step(fake.store).run_async(in_asyncio(int)), late)

        await step(fake.store).run_async(in_asyncio(int))  # The job's caller is no longer inside it.
        has_ended.set()
        await late

    asyncio.run(main())

    assert [fake.store.show(key)["state"] for key in ("load/a", "load/b", "nightly")] == ["done"] * 3

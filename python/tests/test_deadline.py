"""The `deadline` and `work_time` options. The Rust library's tests have the rules."""

import asyncio
import pickle
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta

import pytest

import leaselock
from leaselock.testing import FakeStore

START = datetime(2031, 5, 4, 12, tzinfo=UTC)
IN_TIME = {"deadline": START + timedelta(hours=1), "work_time": 60}
TOO_LATE = {"deadline": START + timedelta(hours=1), "work_time": timedelta(hours=1)}


@pytest.fixture
def fake() -> Iterator[FakeStore]:
    with FakeStore(start=START) as fake:
        yield fake


def never(*_):
    raise AssertionError("the work has started")


async def never_async(*_):
    never()


def enter(lock):
    with lock:
        never()


STEPS = {
    "run": lambda store, options: store.once("a", **options).run(never),
    "run_async": lambda store, options: asyncio.run(store.once("a", **options).run_async(never_async)),
    "start": lambda store, options: store.once("a", **options).start(),
    "once_per": lambda store, options: store.once_per("a", "1h", **options).run(never),
    "each": lambda store, options: store.each("a", **options).run(["x", "y"], never),
    "each on threads": lambda store, options: store.each("a", **options).run(["x", "y"], never, concurrency=2),
    "each in asyncio": lambda store, options: asyncio.run(store.each("a", **options).run_async(["x"], never_async)),
}
CALLS = {
    **STEPS,
    "lock": lambda store, options: enter(store.lock("a", **options)),
    "read_lock": lambda store, options: enter(store.read_lock("a", **options)),
    "semaphore": lambda store, options: enter(store.semaphore("a", 2, **options)),
}


@pytest.mark.parametrize("call", CALLS)
def test_late_call_starts_no_work(fake, call):
    with pytest.raises(leaselock.ShutDown if "each" in call else leaselock.Unavailable):
        CALLS[call](fake.store, TOO_LATE)


@pytest.mark.parametrize("call", CALLS)
@pytest.mark.parametrize("options", [{"work_time": 1}, {"deadline": START}, {"deadline": 60, "work_time": 1}])
def test_lone_option_or_past_deadline_is_invalid(fake, call, options):
    with pytest.raises(leaselock.InvalidOptions):
        CALLS[call](fake.store, options)


@pytest.mark.parametrize("deadline", [IN_TIME["deadline"], IN_TIME["deadline"].timestamp()])
def test_deadline_is_a_datetime_or_unix_time(fake, deadline):
    assert fake.store.once("a", deadline=deadline, work_time=3500).run(lambda: 7) == 7
    with pytest.raises(leaselock.Unavailable):
        fake.store.once("b", deadline=deadline, work_time=3599).run(never)


@pytest.mark.parametrize(
    ("deadline", "error"),
    [
        (timedelta(seconds=60), TypeError),
        ("2031-05-04", TypeError),
        (True, TypeError),
        (float("nan"), ValueError),
        (START.timestamp() * 1000, ValueError),
    ],
)
def test_other_deadline_is_refused(fake, deadline, error):
    with pytest.raises(error):
        fake.store.once("a", deadline=deadline, work_time=1)


def test_sets_of_locks_and_elections_refuse_a_deadline(fake):
    with pytest.raises(leaselock.InvalidOptions):
        enter(fake.store.lock_all(["a", "b"], **IN_TIME))
    with pytest.raises(leaselock.InvalidOptions):
        enter(fake.store.election("a", **IN_TIME))


def test_success_in_an_outage_is_unconfirmed_and_not_repeated(fake):
    payments = []

    def pay():
        payments.append(1)
        fake.start_outage()

    soon = {"deadline": START + timedelta(minutes=2), "work_time": 1}
    with pytest.raises(leaselock.Unconfirmed):
        fake.store.once("a", record_timeout=10**9, **soon).run(pay)
    fake.end_outage()
    fake.advance(60)

    fake.store.once("a").run(pay)
    assert payments == [1]


def test_batch_out_of_time_has_a_report_and_the_next_call_continues(fake):
    started = []

    def work(item):
        started.append(item)
        fake.advance(1000)

    with pytest.raises(leaselock.ShutDown) as caught:
        fake.store.each("a", max_attempts=1, ttl=3600, **{**IN_TIME, "work_time": 1000}).run(range(9), work)

    report = pickle.loads(pickle.dumps(caught.value)).report
    assert (report["total"], report["done"], report["ran_here"]) == (9, 3, 3)
    fake.store.each("a", max_attempts=1).run(range(9), started.append)
    assert sorted(started) == list(range(9))


def test_late_failure_of_an_item_wins(fake):
    def work(_):
        fake.advance(3550)
        raise KeyError

    with pytest.raises(leaselock.ItemsFailed) as caught:
        fake.store.each("a", ttl=7200, **IN_TIME).run(range(9), work)

    assert isinstance(caught.value.__cause__, KeyError)
    assert caught.value.report["halted"]


@pytest.mark.parametrize("step", STEPS)
def test_broken_job_wins_and_is_not_recorded(fake, step):
    def job():
        fake.lose_lease("nightly")
        with pytest.raises(leaselock.Lost):
            STEPS[step](fake.store, TOO_LATE)

    with pytest.raises(leaselock.Lost):
        fake.store.once_per("nightly", "1d", timezone="UTC").run(job)

    assert fake.store.show("nightly")["state"] != "done"


@pytest.mark.parametrize("step", STEPS)
def test_lost_enclosing_lock_wins(fake, step):
    with pytest.raises(leaselock.Lost), fake.store.lock("outer"):
        fake.lose_lease("outer")
        with pytest.raises(leaselock.Lost):
            STEPS[step](fake.store, TOO_LATE)


def test_job_that_only_sat_out_an_outage_learns_of_the_lack_of_time(fake):
    def job():
        fake.start_outage()
        fake.advance(120)
        fake.end_outage()
        with pytest.raises(leaselock.Unavailable):
            STEPS["run"](fake.store, TOO_LATE)

    fake.store.once_per("nightly", "1d", timezone="UTC").run(job)

    assert fake.store.show("nightly")["state"] == "done"


def test_fake_starts_at_the_given_time(fake):
    start = fake.store.once_per("a", "@daily", timezone="UTC").run(lambda guard: guard.period.start)
    assert start == datetime(2031, 5, 4, tzinfo=UTC)


@pytest.mark.parametrize("tool", ["lock", "once", "each"])
def test_work_that_blocks_the_event_loop_leaves_no_time_for_other_claims(fake, tool):
    options = {**IN_TIME, "ttl": 7200}
    names = ["a/x", "a/y", "a/z"]
    started = []

    async def work(*_):
        started.append(1)
        fake.advance(3550)

    async def run(name):
        if tool == "once":
            return await fake.store.once(name, **options).run_async(work)
        async with fake.store.lock(name, **options):
            return await work()

    async def main():
        each = fake.store.each("a", **options)
        calls = [each.run_async(["x", "y", "z"], work, concurrency=3)] if tool == "each" else map(run, names)
        return await asyncio.gather(*calls, return_exceptions=True)

    errors = {type(outcome) for outcome in asyncio.run(main()) if outcome is not None}

    assert (started, errors) == ([1], {leaselock.ShutDown if tool == "each" else leaselock.Unavailable})
    fake.advance(0)
    for name in names:
        info = fake.store.once(name).inspect()
        assert not info["holders"] and "attempts" not in info

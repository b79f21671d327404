"""Work that runs once per period. Early and late calls are covered by the library's own tests."""

import asyncio
import os
import pickle
import subprocess
import sys
import threading
from datetime import timedelta, timezone
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from zoneinfo import ZoneInfo

import pytest

import leaselock
from conftest import eventually
from leaselock.testing import FakeStore

#: A schedule so long that no period ends during a test.
DECADE = "3650d"


def never():
    raise AssertionError("the work must not run")


def test_call_that_is_skipped_for_another_schedule_says_so(store, caplog):
    store.once_per("job", DECADE, timezone="UTC").run(lambda: 1)
    store.once_per("job", "87600h", timezone="UTC").run(never)
    eventually("the warning", lambda: 'under another schedule, "3650d"' in caplog.text)


def test_moved_schedule_does_not_repeat_the_job(store):
    store.once_per("job", DECADE, timezone="Europe/Berlin").run(lambda: 1)
    with pytest.raises(leaselock.UnfitStore):
        store.once_per("job", DECADE, timezone="UTC").run(never)


def test_only_scheduled_work_gets_a_scheduled_run():
    def describe(guard):
        return [isinstance(guard, leaselock.ScheduledRun), isinstance(guard.period, leaselock.Period)]

    with FakeStore() as fake:
        assert fake.store.once_per("a", DECADE, timezone="UTC")(describe)() == [True, True]
        assert fake.store.once("b")(describe)() == [False, False]


def test_key_of_a_scheduled_run_names_its_period(store):
    def describe(guard):
        return [guard.name, guard.key]

    run = store.once_per("billing", DECADE, timezone="UTC").start()
    assert describe(run) == ["billing", f"billing@{run.period.start.timestamp():.0f}"]
    run.abandon()
    assert store.once("pay/7")(describe)() == ["pay/7", "pay/7"]


def test_scheduled_run_from_start_counts_as_an_attempt():
    with FakeStore() as fake:
        job = fake.store.once_per("a", DECADE, timezone="UTC")
        job.start().fail("first")
        asyncio.run(job.start_async()).fail("second")
        assert job.inspect()["attempts"] == 2


def test_decorated_work_is_told_its_period_and_runs_once_in_it(url):
    periods = []

    @leaselock.open(url).once_per("nightly", DECADE, timezone="Asia/Kolkata")
    def nightly(guard):
        periods.append(guard.period)
        return len(periods)

    assert [nightly(), nightly()] == [1, 1]
    [period] = periods
    assert period.end - period.start == timedelta(days=3650)
    assert (period.start.hour, period.start.utcoffset()) == (0, timedelta(hours=5, minutes=30))
    assert str(period) == period.start.isoformat()


@pytest.mark.skipif(sys.platform == "win32", reason="ZoneInfo needs the package tzdata there")
def test_zone_may_be_a_zoneinfo(store):
    with store.once_per("job", DECADE, timezone=ZoneInfo("Asia/Kolkata")).start() as run:
        assert str(run.period).endswith("T00:00:00+05:30")
        run.finish(None)


@pytest.mark.parametrize(("first", "second", "offset"), [("2026f", "2025b", "-07:00"), ("2025b", "2026f", "-08:00")])
def test_retry_on_a_host_with_other_zone_rules_gets_the_same_period(shared_url, first, second, offset):
    # These periods start in the winters of 2026, 2034 and 2041. Under the new zone rules, they start an hour earlier.
    program = """if True:
        import sys, leaselock
        run = leaselock.open(sys.argv[1]).once_per("job", "2600d", timezone="America/Vancouver").start()
        print(run.period.start.isoformat(), run.period.end.isoformat())
        run.fail("to be retried")
    """
    # python/check.sh copies the time zone rules next to the tests.
    root = next(folder for folder in Path(__file__).parents if (folder / "tests" / "zones").is_dir())

    def period_on(release):
        environment = {**os.environ, "TZDIR": str(root / "tests" / "zones" / release)}
        return subprocess.check_output([sys.executable, "-c", program, shared_url], env=environment, text=True)

    failed = period_on(first)
    assert failed.split()[0].endswith(f"T00:00:00{offset}")
    assert period_on(second) == failed


def test_schedule_may_be_a_timedelta(store):
    decade = timedelta(days=3650)
    with store.once_per("job", decade, timezone=timezone.utc).start() as run:
        assert run.period.end - run.period.start == decade
        run.finish(None)

    with pytest.raises(leaselock.InvalidOptions, match="whole seconds"):
        store.once_per("job", timedelta(seconds=1.5)).run(never)
    with pytest.raises(leaselock.InvalidOptions, match="not a known time zone"):
        store.once_per("job", decade, timezone=timezone(timedelta(hours=2))).run(never)
    with pytest.raises(TypeError, match="or a timedelta, not 600"):
        store.once_per("job", 600)


def test_later_period_runs_again_and_is_told_of_the_missed_ones():
    with FakeStore() as fake:
        job = fake.store.once_per("job", DECADE, timezone="UTC")
        job.run(lambda: 1)
        fake.advance(timedelta(days=3 * 3650))

        with job.start() as run:
            assert run.missed_periods == 2
            run.finish(2)
        assert job.run(never) == 2
        assert job.inspect()["period"]["missed"] == 2


def test_cursor_reaches_the_next_period_and_forget_undoes_it():
    received = []

    def load(guard):
        guard.set_cursor(f"{guard.cursor or ''}é")
        received.append(guard.cursor)
        return object()  # The cursor is stored even though this isn't.

    async def load_async(guard):
        load(guard)

    with FakeStore() as fake:
        job = fake.store.once_per("job", DECADE, timezone="UTC")
        job(load)()
        fake.advance(timedelta(days=3650))
        asyncio.run(job(load_async)())

        info = job.inspect()
        assert (info["cursor"], info["done"]["cursor"]) == ("é", "éé")
        assert job.forget(force=True)["next_cursor"] == "é"
        job(load)()
    assert received == [None, "é", "é"]


@pytest.mark.parametrize("missing", [None, "", "None", "NaT"])
def test_missing_value_keeps_the_cursor(missing):
    received = []

    def load(guard, newest):
        received.append(guard.cursor)
        guard.set_cursor(newest)

    with FakeStore() as fake:
        job = fake.store.once_per("job", DECADE, timezone="UTC", trust_key=True)(load)
        for newest in ["100", missing, "200"]:
            job(newest)
            fake.advance(timedelta(days=3650))
    assert received == [None, "100", "100"]


def test_invalid_or_late_cursor_is_refused(store):
    job = store.once_per("job", DECADE, timezone="UTC")
    with job.start() as run:
        run.set_cursor("100")
        with pytest.raises(leaselock.InvalidOptions):
            run.set_cursor("x" * (16 * 1024 + 1))
        for value in [0, 200, b"200"]:
            with pytest.raises(TypeError):
                run.set_cursor(value)
        run.finish(None)

    with pytest.raises(leaselock.Lost):
        run.set_cursor("200")
    assert job.inspect()["done"]["cursor"] == "100"


def test_wait_ends_with_the_period_and_names_the_holder():
    with FakeStore(skip_waits=False) as fake:
        with fake.other_process.once_per("job", "1s", owner="the hung run").start() as hung:
            with pytest.raises(leaselock.Timeout, match="is over") as raised:
                fake.store.once_per("job", "1s", timeout=60).run(never)
            hung.finish(None)

    assert raised.value.holder["owner"]["label"] == "the hung run"


def test_call_fails_if_the_clock_of_the_store_names_another_period():
    class EmptyBucket(BaseHTTPRequestHandler):
        def date_time_string(self, timestamp=None):
            return "Mon, 01 Jan 2001 00:00:00 GMT"

        def do_GET(self):
            self.send_response(404)
            self.send_header("Content-Type", "application/xml")
            self.end_headers()
            self.wfile.write(b"<Error><Code>NoSuchKey</Code></Error>")

    with ThreadingHTTPServer(("127.0.0.1", 0), EmptyBucket) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        endpoint = f"http://127.0.0.1:{server.server_port}"
        store = leaselock.open(f"s3://locks?aws_endpoint={endpoint}&allow_http=true&skip_signature=true")
        try:
            with pytest.raises(leaselock.UnfitStore, match="the clocks disagree"):
                store.once_per("job", "5m").run(never)
        finally:
            server.shutdown()


def test_coroutine_and_pickle_keep_the_schedule(shared_url):
    async def work():
        return "first"

    store = leaselock.open(shared_url)
    job = pickle.loads(pickle.dumps(store.once_per("job", DECADE, timezone="Europe/Berlin", ttl=60)))

    assert asyncio.run(job.run_async(work)) == "first"
    assert job.inspect()["period"]["schedule"] == "3650d (Europe/Berlin)"
    with pytest.raises(leaselock.WrongKind):
        store.once("job").run(never)


def test_single_attempt(store):
    job = store.once_per("job", DECADE, timezone="UTC", max_attempts=1)
    with pytest.raises(ZeroDivisionError):
        job.run(lambda: 1 / 0)
    with pytest.raises(leaselock.GaveUp):
        job.run(never)


def test_run_without_a_schedule_has_no_period(store):
    with store.once("job").start() as run:
        assert (run.period, run.missed_periods) == (None, 0)
        run.finish(None)


@pytest.mark.parametrize(
    ("schedule", "zone", "message"),
    [
        ("61 * * * *", None, "61"),
        ("@daily", "Europe/Atlantis", "Atlantis"),
        ("@daily", None, "needs a time zone"),
        (timedelta(hours=6), None, "the time zone of the scheduler"),
        ("weekly", "UTC", "write '0 0 "),
    ],
)
def test_wrong_schedule_is_refused_at_once(store, schedule, zone, message):
    with pytest.raises(leaselock.InvalidOptions, match=message):
        store.once_per("job", schedule, timezone=zone)

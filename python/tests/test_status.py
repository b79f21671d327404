"""`status`, `history` and `waiters`, which tell an on-call engineer what has run and what is stuck."""

import asyncio
import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from types import UnionType
from typing import Literal, NotRequired, Union, get_args, get_origin

import pytest

import leaselock
from conftest import PATIENCE, eventually
from leaselock.status import LockVerdict, Overview, Verdict


def test_status_is_false_until_the_job_has_succeeded(store):
    assert not store.status("job", succeeded_within=timedelta(hours=26))
    with pytest.raises(KeyError), store.lock("job"):
        raise KeyError
    overview = store.status("job", succeeded_within=3600)
    assert not overview and overview["jobs"][0]["last_failure"]["ended"] == "failed"

    store.once("job").run(lambda: 7)
    assert asyncio.run(store.status_async("job", succeeded_within=3600))["jobs"][0]["kind"] == "once"


def test_status_finds_a_scheduled_job_until_it_is_retired(store):
    with pytest.raises(ZeroDivisionError):
        store.once_per("report", "3650d", timezone="UTC").run(lambda: 1 / 0)

    (job,) = store.status(grace=60)["jobs"]
    assert (job["name"], job["health"]) == ("report", "failing")
    assert job["why"].startswith("ZeroDivisionError on ")

    store.retire("report")
    assert not store.status() and store.status()["jobs"] == []


def assert_has_type(value, kind):
    origin, arguments = get_origin(kind), get_args(kind)
    if origin is Literal:
        assert value in arguments
    elif origin in (Union, UnionType):  # All our unions have the form `X | None`.
        if value is not None:
            assert_has_type(value, arguments[0])
    elif origin is NotRequired:
        assert_has_type(value, arguments[0])
    elif origin is list:
        for item in value:
            assert_has_type(item, arguments[0])
    elif issubclass(kind, dict):
        assert kind.__required_keys__ <= value.keys() <= kind.__annotations__.keys()
        for name, field in value.items():
            assert_has_type(field, kind.__annotations__[name])
    else:
        assert type(value) is kind


def test_status_returns_what_its_types_declare(store):
    job = store.once_per("report", "3650d", timezone="UTC")
    job.start().fail("first")
    with job.start() as run:
        [running] = store.status()["jobs"]
        run.finish(None)
    store.lock("plain").acquire().release()
    overview = store.status("report", "plain", "absent", succeeded_within=3600)

    assert running["holders"] and running["history"] and running["periods"]
    assert isinstance(overview, Overview) and set(overview) == {"ok", "jobs", "locks"}
    assert_has_type([running, *overview["jobs"]], list[Verdict])


def test_status_checks_named_locks_and_elections(store):
    with store.lock("orders"):
        overview = store.status(held_at_most={"orders": timedelta(hours=2)}, has_leader=["svc"])
        assert asyncio.run(store.status_async(held_at_most={"orders": 7200}, has_leader=["orders"]))

    assert not overview and overview["jobs"] == []
    found = [(lock["name"], lock["health"], lock["held_at_most_ms"]) for lock in overview["locks"]]
    assert found == [("svc", "absent", None), ("orders", "held", 7_200_000)]
    assert_has_type(overview["locks"], list[LockVerdict])
    for mistake in {"has_leader": "svc"}, {"held_at_most": 7200}, {"held_at_most": {"orders": "2h"}}:
        with pytest.raises(TypeError):
            store.status(**mistake)


def test_lock_on_the_name_of_a_key_holds_its_work_back_and_is_no_success(store):
    pause = store.lock("job").acquire()
    with pytest.raises(leaselock.Timeout):
        store.once("job", timeout=0).run(lambda: 1)
    pause.release()

    with pytest.raises(ZeroDivisionError):
        store.once("job").run(lambda: 1 / 0)
    store.lock("job").acquire().release()
    assert not store.status("job", succeeded_within=3600)

    assert store.once("job", max_attempts=2).run(lambda: 2) == 2
    pause = store.lock("job").acquire()
    assert store.once("job").run(lambda: 3) == 2
    pause.release()


def test_holder_is_named_after_its_user_and_program(tmp_path):
    program = tmp_path / "report.py"
    program.write_text(
        "import leaselock\n"
        "lock = leaselock.open('memory:///').lock('x')\n"
        "with lock:\n"
        "    print(lock.inspect()['holders'][0]['owner']['label'])\n"
    )
    printed = subprocess.check_output([sys.executable, program], env={**os.environ, "USER": "ana"}, text=True)
    assert printed == "ana:report.py\n"


def test_history_has_locks_and_keys(store):
    with pytest.raises(KeyError), store.lock("etl/a"):
        raise KeyError
    store.once("etl/b").run(lambda: 7)
    with store.lock("etl/c"), store.lock("other"):
        history = store.history("etl/", since=timedelta(hours=12))

    assert [(it["name"], it["hold"]["ended"]) for it in history["ended"]] == [
        ("etl/a", "failed"),
        ("etl/b", "finished"),
    ]
    [current] = history["current"]
    assert current["name"] == "etl/c"
    assert len(asyncio.run(store.history_async())["ended"]) == 4


def test_waiters_are_listed_with_their_locks(shared_url):
    def wait():
        with store.lock("etl/wanted", fair=True, owner="second", timeout=PATIENCE):
            pass

    # Open two stores, because a waiter needs no ticket if the holder uses the same `Store`.
    store, other = leaselock.open(shared_url), leaselock.open(shared_url)
    with ThreadPoolExecutor(1) as pool, other.lock("etl/wanted"), other.lock("etl/unwanted"):
        waiting = pool.submit(wait)
        eventually("the waiter has a ticket", store.waiters)
        [lock] = asyncio.run(store.waiters_async("etl/"))
        assert lock["name"] == "etl/wanted"
        assert [waiter["owner"]["label"] for waiter in lock["waiters"]] == ["second"]
        assert store.waiters("other/") == []
    waiting.result()

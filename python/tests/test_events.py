"""The four events of a lock reach `logging`, with their fields as attributes."""

import logging
import subprocess
import sys
import threading

import pytest

import leaselock
from conftest import PATIENCE, eventually, in_a_child, unix_only
from leaselock.testing import FakeStore


@pytest.fixture
def fake():
    with FakeStore(skip_waits=False) as fake:
        yield fake


@pytest.fixture
def events(caplog):
    """Returns a function that waits for `count` events of a lock, and returns their records."""

    def wait_for(lock, count):
        def so_far():
            return [record for record in caplog.records if getattr(record, "lock", None) == lock]

        eventually("the events have arrived", lambda: len(so_far()) >= count)
        return so_far()

    caplog.set_level(logging.INFO, logger="leaselock")
    leaselock.log_level(logging.INFO)
    yield wait_for
    leaselock.log_level(logging.WARNING)


def test_events_have_their_fields_as_attributes(fake, events):
    busy = fake.make_busy("fields")

    def work():
        fake.store.lock("fields").acquire().release()

    waiter = threading.Thread(target=work)
    waiter.start()
    events("fields", 2)
    fake.advance(100)
    busy.release()
    waiter.join()

    _, waiting, _, acquired, released = events("fields", 5)
    assert [it.lock_event for it in (waiting, acquired, released)] == ["waiting", "acquired", "released"]
    assert waiting.holder.startswith("another process on ")
    assert acquired.token == released.token > busy.token
    assert acquired.waited_ms >= 100_000 and released.held_ms >= 0 and released.detached is None


def test_loss_has_a_reason_even_if_the_records_already_have_such_an_attribute(fake, events):
    factory = logging.getLogRecordFactory()

    def with_reason(*arguments, **named):
        record = factory(*arguments, **named)
        record.reason = "the program's own"
        return record

    logging.setLogRecordFactory(with_reason)
    try:
        guard = fake.store.lock("loss").acquire()
        fake.lose_lease("loss")
        _, lost = events("loss", 2)
    finally:
        logging.setLogRecordFactory(factory)

    assert (lost.lock_event, lost.levelname, lost.reason, lost.token) == ("lost", "WARNING", "broken", guard.token)


@unix_only
def test_loss_that_the_release_finds_is_no_warning(tmp_path, events):
    guard = leaselock.open(tmp_path.as_uri()).lock("found").acquire()
    leaselock.open(tmp_path.as_uri()).lock("found").break_lease(expect=guard.token, now=True)

    with pytest.raises(leaselock.Lost):
        guard.release()

    _, lost = events("found", 2)
    assert (lost.lock_event, lost.levelname) == ("lost", "INFO")


def test_loss_of_one_member_of_a_quorum_is_a_warning(caplog):
    with FakeStore() as one, FakeStore() as two, FakeStore() as three:
        guard = leaselock.Quorum([one.store, two.store, three.store]).lock("member").acquire()
        one.lose_lease("member")

        def warnings():
            return [it for it in caplog.records if it.levelname == "WARNING" and "member" in it.getMessage()]

        eventually("the loss is logged", warnings)
        assert guard.is_held
        guard.release()


def test_blocked_handler_delays_no_renewal(fake, events):
    blocked, go_on = threading.Event(), threading.Event()

    class Blocking(logging.Handler):
        def emit(self, record):
            blocked.set()
            go_on.wait(PATIENCE)

    handler = Blocking()
    logging.getLogger("leaselock").addHandler(handler)
    try:
        with fake.store.lock("slow") as guard:
            assert blocked.wait(PATIENCE)
            fake.advance(300)
            assert guard.is_held
    finally:
        go_on.set()
        logging.getLogger("leaselock").removeHandler(handler)
    assert [it.lock_event for it in events("slow", 2)] == ["acquired", "released"]


@unix_only
def test_forked_child_reports_its_own_locks(shared_url, events):
    store = leaselock.open(shared_url)
    store.lock("parent").acquire().release()
    events("parent", 2)

    def child():
        store.lock("child").acquire().release()
        assert [it.lock_event for it in events("child", 2)] == ["acquired", "released"]

    assert in_a_child(child) == 0


@pytest.mark.parametrize("setup, expected", [("", []), ("leaselock.log_level(20)", ["acquired", "released"])])
def test_events_are_printed_only_on_request_and_then_even_at_exit(setup, expected):
    code = f"""
import logging, leaselock
logging.basicConfig(level=logging.DEBUG, format="%(lock_event)s")
{setup}
store = leaselock.open("memory:///")
guard = store.lock("a").acquire()
guard.release()
"""
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, timeout=PATIENCE)
    assert (done.returncode, done.stderr.split()) == (0, expected)

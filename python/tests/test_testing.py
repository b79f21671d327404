"""`leaselock.testing` and its pytest fixture."""

import asyncio
import subprocess
import sys
from datetime import timedelta

import pytest

import leaselock
from conftest import PATIENCE
from leaselock.testing import FakeStore

#: In seconds. Long enough to make any machine stall negligible, and too long for a test to wait out in real time.
TTL = 600


@pytest.fixture
def fake():
    with FakeStore() as fake:
        yield fake


def test_wait_for_a_busy_lock_times_out_at_once(fake):
    with fake.make_busy("a"), pytest.raises(leaselock.Timeout) as raised:
        fake.store.lock("a", timeout=TTL).acquire()
    assert raised.value.holder["owner"]["label"] == "another process"
    assert fake.store.lock("a").acquire(timeout=0).release()


@pytest.mark.filterwarnings("error")
def test_wait_for_the_other_process_is_not_taken_for_a_wait_for_oneself():
    # The warning is emitted after one second of real time, so the wait must not be skipped.
    with FakeStore(skip_waits=False) as fake, fake.make_busy("a"), pytest.raises(leaselock.Timeout):
        fake.store.lock("a").acquire(timeout=2.5)


def test_lock_stays_busy_without_a_reference_to_its_guard(fake):
    fake.make_busy("a")
    fake.advance(100)
    assert not fake.store.lock("a").acquire(blocking=False)


def test_busy_key_holds_its_work_back(fake):
    once = fake.store.once("pay/1", timeout=TTL)
    with fake.make_busy("pay/1"), pytest.raises(leaselock.Timeout):
        once.run(lambda: "too early")
    assert once.run(lambda: "paid") == "paid"


def test_lost_lease_is_visible_at_once(fake):
    for make in [fake.store.lock, fake.store.write_lock, fake.store.election] * 20:
        name = f"a/{make.__name__}"
        with pytest.raises(leaselock.Lost) as raised, make(name) as guard:
            fake.lose_lease(name)
            was_held = guard.is_held
        assert not was_held and raised.value.reason == "broken"
    with pytest.raises(leaselock.NotHeld):
        fake.lose_lease("mistyped")


def test_outage_during_a_hold(fake):
    guard = fake.store.lock("a", ttl=TTL).acquire()
    fake.start_outage()
    fake.advance(0.6 * TTL)
    assert guard.is_held and guard.is_at_risk

    fake.end_outage()
    fake.advance(0.1 * TTL)
    assert guard.is_held and not guard.is_at_risk

    fake.start_outage()
    fake.advance(TTL)
    with pytest.raises(leaselock.Lost) as raised:
        guard.check()
    assert raised.value.reason == "unreachable"


def test_calls_during_an_outage_end_at_once(fake):
    guard = fake.store.lock("a", ttl=TTL).acquire()
    fake.start_outage()
    assert guard.release() is False
    for timeout in [0, TTL, None]:
        with pytest.raises(leaselock.Unavailable):
            fake.store.lock("b", timeout=timeout).acquire()


def test_result_of_once_is_unconfirmed_after_an_outage_in_the_work(fake):
    def work():
        fake.start_outage()
        return 7

    with pytest.raises(leaselock.Unconfirmed) as raised:
        fake.store.once("key", ttl=TTL).run(work)
    assert raised.value.result == 7

    fake.end_outage()
    assert fake.store.once("key").run(pytest.fail, "the work ran twice") == 7
    assert fake.other_process.once("key").run(pytest.fail, "the work ran twice") == 7


def test_retention_ends(fake):
    once = fake.store.once("key", retention=timedelta(days=30))
    assert once.run(lambda: 1) == 1
    fake.advance(timedelta(days=29))
    assert once.run(lambda: 2) == 1
    fake.advance(timedelta(days=2))
    assert once.run(lambda: 3) == 3


def test_async_code(fake):
    async def main():
        with fake.make_busy("a"), pytest.raises(leaselock.Timeout):
            await fake.store.lock("a", timeout=TTL).acquire_async()

        async def work():
            fake.lose_lease("a")
            await asyncio.Event().wait()

        with pytest.raises(leaselock.Lost):
            async with fake.store.lock("a") as guard:
                await guard.run_async(work())

    asyncio.run(main())


def test_test_can_act_while_its_code_waits():
    async def main(fake):
        busy = fake.make_busy("a")
        waiter = asyncio.ensure_future(fake.store.lock("a", timeout=TTL).acquire_async())
        for _ in range(100):
            await asyncio.sleep(0)
            fake.advance(1)
        assert not waiter.done()

        busy.release()
        fake.advance(10)
        assert (await waiter).is_held

    with FakeStore(skip_waits=False) as fake:
        asyncio.run(main(fake))


def test_module_needs_no_pytest_and_is_not_imported_unasked():
    program = """
import sys
sys.modules["pytest"] = None
import leaselock
assert "leaselock.testing" not in sys.modules
import leaselock.testing
"""
    subprocess.run([sys.executable, "-c", program], check=True, timeout=PATIENCE)


def test_fixture_is_new_for_each_test(tmp_path):
    (tmp_path / "test_mine.py").write_text("""
import pytest

@pytest.mark.parametrize("attempt", [1, 2])
def test_mine(fake_store, attempt):
    fake_store.store.lock("a").acquire(timeout=0)
    fake_store.start_outage()
""")
    command = [sys.executable, "-m", "pytest", "-p", "leaselock.pytest_plugin", "test_mine.py"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=PATIENCE)
    assert "2 passed" in done.stdout, done.stdout + done.stderr

"""Checks that each option takes effect on each primitive, so that the package can't silently drop one.

tests/it/primitives/options.rs tests the details. `keep_output`, `permits`, `timezone`, `max_failures` and `concurrency`
are tested in other files.
"""

import asyncio
import functools
import threading
from datetime import datetime
from decimal import Decimal

import pytest

import leaselock
from conftest import PATIENCE, eventually
from leaselock.testing import FakeStore

NAME = "job/a"

#: In seconds. Long enough to make any machine stall negligible.
LONG = 600

LOCKS = {
    "lock": lambda store, **options: store.lock(NAME, **options),
    "read_lock": lambda store, **options: store.read_lock(NAME, **options),
    "write_lock": lambda store, **options: store.write_lock(NAME, **options),
    "semaphore": lambda store, **options: store.semaphore(NAME, 1, **options),
    "lock_all": lambda store, **options: store.lock_all([NAME], **options),
    "election": lambda store, **options: store.election(NAME, **options),
    "quorum": lambda store, **options: leaselock.Quorum([store]).lock(NAME, **options),
}
KEYS = {
    "once": lambda store, key=NAME, **options: store.once(key, **options),
    "once_per": lambda store, key=NAME, **options: store.once_per(key, "3650d", timezone="UTC", **options),
}
#: The kinds whose waiters always join the queue immediately.
QUEUEING = ["read_lock", "write_lock", "semaphore"]
#: The kinds that record a success.
RECORDING = [*KEYS, "each"]
ALL = [*LOCKS, *RECORDING]

#: Mirrors the table in docs/reference/options.md. Maps each option to a sample value and the kinds that reject it.
REFUSALS = {
    "dead_if": (bool, ["quorum"]),
    "polling": (leaselock.Polling.fast(), ["quorum"]),
    "fair": (True, ["quorum", "election", *RECORDING]),
    "renew_every": (1, ["read_lock", "semaphore"]),
    "payload": (7, ["read_lock", "semaphore", "lock_all", *RECORDING]),
    "auto_renew": (False, [kind for kind in ALL if kind != "lock"]),
}


def kinds_with(option):
    return [kind for kind in ALL if kind not in REFUSALS[option][1]]


@pytest.fixture
def fake():
    with FakeStore() as fake:
        yield fake


def in_event_loop(test):
    """Runs an async test in a new event loop, which cancels any calls that the test leaves running."""

    @functools.wraps(test)
    def run(**arguments):
        asyncio.run(asyncio.wait_for(test(**arguments), PATIENCE))

    return run


async def run_as(kind, store, work, **options):
    """Awaits `work(guard)` while holding `NAME` with the given kind of primitive."""
    if kind in LOCKS:
        async with LOCKS[kind](store, **options) as guard:
            await work(guard)
    elif kind in KEYS:
        await KEYS[kind](store, **options)(work)()
    else:
        await store.each("job", **options).run_async(["a"], lambda item, guard: work(guard))


async def succeed(guard):
    pass


async def fail(guard):
    raise KeyError


async def runs_without_waiting(kind, store, **options):
    if kind == "each":
        report = await store.each("job", **options).run_async(["a"], lambda item: succeed(None), wait=False)
        return report["open"] == 0
    try:
        await run_as(kind, store, succeed, timeout=0, **options)
    except leaselock.Timeout:
        return False
    return True


async def start(kind, store, **options):
    """Starts a call whose work outlasts the test. Returns a future for its guard."""
    acquired = asyncio.get_running_loop().create_future()

    async def work(guard):
        acquired.set_result(guard)
        await asyncio.sleep(LONG)

    asyncio.create_task(run_as(kind, store, work, **options))
    await asyncio.sleep(0)
    return acquired


async def hold(kind, store, **options):
    return await (await start(kind, store, **options))


def block(kind, store, **options):
    """Acquires a lock that blocks `kind`."""
    rival = {"read_lock": "write_lock", "write_lock": "write_lock", "semaphore": "semaphore"}.get(kind, "lock")
    return LOCKS[rival](store, owner="rival", **options).acquire()


def record(fake):
    return fake.other_process.lock(NAME).inspect()


def seconds(timestamp):
    return datetime.fromisoformat(timestamp).timestamp()


def now(fake):
    """Returns the fake store's current time."""
    clock = fake.other_process.lock("clock")
    with clock:
        return seconds(clock.inspect()["last_modified"])


@pytest.mark.parametrize(("option", "kind"), [(option, kind) for option in REFUSALS for kind in REFUSALS[option][1]])
@in_event_loop
async def test_option_is_refused_where_it_cannot_work(fake, option, kind):
    with pytest.raises(leaselock.InvalidOptions, match="cannot have"):
        await run_as(kind, fake.store, succeed, **{option: REFUSALS[option][0]})


@pytest.mark.parametrize("kind", ALL)
@in_event_loop
async def test_ttl_owner_and_note_are_in_the_record(fake, kind):
    await hold(kind, fake.store, ttl=LONG, owner="ana", note="import")
    [holder] = record(fake)["holders"]
    assert (holder["ttl_ms"], holder["owner"]["label"], holder["owner"]["note"]) == (LONG * 1000, "ana", "import")


@pytest.mark.parametrize("kind", kinds_with("payload"))
@in_event_loop
async def test_payload_is_in_the_record(fake, kind):
    await hold(kind, fake.store, payload={"step": 3})
    assert record(fake)["payload"] == {"step": 3}


@pytest.mark.parametrize("kind", kinds_with("renew_every"))
@in_event_loop
async def test_renew_every_sets_the_interval(fake, kind):
    await hold(kind, fake.store, ttl=LONG, renew_every=10)
    fake.advance(60)
    assert record(fake)["holders"][0]["renewals"] >= 5


def test_lease_expires_without_auto_renew(fake):
    guard = fake.store.lock(NAME, ttl=LONG, auto_renew=False).acquire()
    fake.advance(LONG)
    assert not guard.is_held


@pytest.mark.parametrize("kind", ALL)
@in_event_loop
async def test_max_hold_ends_the_lease(fake, kind):
    guard = await hold(kind, fake.store, ttl=LONG, max_hold=100)
    assert guard.is_held
    fake.advance(100)
    assert not guard.is_held


@pytest.mark.parametrize("kind", [kind for kind in kinds_with("fair") if kind not in QUEUEING])
@in_event_loop
async def test_fair_waiter_joins_the_queue_long_before_half_of_its_ttl(fake, kind):
    with block(kind, fake.other_process):
        await start(kind, fake.store, ttl=LONG, fair=True)
        eventually("the waiter is in the queue", lambda: record(fake)["waiters"])


@pytest.mark.parametrize("kind", ALL)
@in_event_loop
async def test_waiter_without_the_store_clock_does_not_take_an_expired_lease_immediately(fake, kind):
    _expired = block(kind, fake.other_process, max_hold=1)
    fake.advance(LONG)
    assert not await runs_without_waiting(kind, fake.store, ttl=LONG, store_clock=False)
    assert await runs_without_waiting(kind, fake.store)


# Only plain locks are ever handed off.
@in_event_loop
async def test_store_shows_each_holder_without_local_handoff(fake):
    async def work(guard):
        assert record(fake)["holders"][0]["token"] == guard.token

    await asyncio.gather(*[run_as("lock", fake.store, work, local_handoff=False) for _ in range(10)])


@pytest.mark.parametrize("kind", [kind for kind in kinds_with("polling") if kind not in QUEUEING])
@in_event_loop
async def test_polling_sets_when_a_waiter_notices_a_release(fake, kind):
    rarely = leaselock.Polling(min_interval=LONG, max_interval=LONG)
    found_it_busy = threading.Semaphore(0)
    with block(kind, fake.other_process, ttl=10 * LONG):
        options = {"ttl": 10 * LONG, "polling": rarely, "dead_if": lambda _: found_it_busy.release()}
        acquired = await start(kind, fake.store, **options)
        # `each` tries a busy item twice before its first pause, and `advance` doesn't wait for the second try.
        for _ in range(2 if kind == "each" else 1):
            assert found_it_busy.acquire(timeout=PATIENCE)
        fake.advance(60)

    released_at = now(fake)
    while not acquired.done():
        fake.advance(LONG / 20)
        await asyncio.wait([acquired], timeout=0.02)
    assert seconds(record(fake)["holders"][0]["acquired_at"]) - released_at > LONG / 5


# The releasing holder admits these waiters, so the record doesn't reveal how often they poll.
@pytest.mark.parametrize("kind", QUEUEING)
def test_polling_reaches_the_library(fake, kind):
    with pytest.raises(leaselock.InvalidOptions, match="polling interval"):
        LOCKS[kind](fake.store, polling=leaselock.Polling(min_interval=2, max_interval=1)).acquire()


@pytest.mark.parametrize("kind", kinds_with("dead_if"))
@in_event_loop
async def test_dead_if_ends_the_lease_of_a_dead_holder(fake, kind):
    _dead = block(kind, fake.other_process, ttl=LONG)
    guard = await hold(kind, fake.store, dead_if=lambda holder: holder["owner"]["label"] == "rival")
    assert guard.is_held


@pytest.mark.parametrize("kind", [*LOCKS, *KEYS])
@in_event_loop
async def test_timeout_ends_the_wait(fake, kind):
    with block(kind, fake.other_process), pytest.raises(leaselock.Timeout):
        await run_as(kind, fake.store, succeed, timeout=0)


def test_decorator_keeps_the_options_when_it_fills_in_a_name(fake):
    @fake.store.lock("job/{item}", owner="ana")
    def work(item):
        return record(fake)["holders"][0]["owner"]["label"]

    assert work("a") == "ana"


@pytest.mark.parametrize("kind", ["once", "each"])
@in_event_loop
async def test_success_ends_with_its_retention(fake, kind):
    await run_as(kind, fake.store, succeed, retention=LONG)
    assert record(fake)["state"] == "done"
    fake.advance(2 * LONG)
    assert record(fake)["state"] == "free"


@pytest.mark.parametrize("kind", RECORDING)
@in_event_loop
async def test_max_attempts_gives_the_work_up(fake, kind):
    with pytest.raises((KeyError, leaselock.ItemsFailed)):
        await run_as(kind, fake.store, fail)
    with pytest.raises((leaselock.GaveUp, leaselock.ItemsFailed)):
        await run_as(kind, fake.store, succeed, max_attempts=1)


@pytest.mark.parametrize("kind", RECORDING)
@in_event_loop
async def test_retry_after_delays_the_next_attempt(fake, kind):
    with pytest.raises((KeyError, leaselock.ItemsFailed)):
        await run_as(kind, fake.store, fail)

    retry = asyncio.create_task(run_as(kind, fake.store, succeed, retry_after=LONG))
    while not retry.done():
        await asyncio.wait([retry], timeout=0.05)
        fake.advance(LONG / 10)
    await retry

    failure, *_, success = record(fake)["history"]
    assert seconds(success["from"]) - seconds(failure["to"]) >= LONG


@pytest.mark.parametrize("kind", RECORDING)
@in_event_loop
async def test_record_timeout_sets_how_long_a_success_is_retried(fake, kind):
    async def work(guard):
        fake.start_outage()

    began = now(fake)
    with pytest.raises(leaselock.Unconfirmed):
        await run_as(kind, fake.store, work, record_timeout=LONG)
    assert now(fake) - began >= LONG


@pytest.mark.parametrize("kind", KEYS)
def test_trust_key_accepts_a_key_with_a_missing_value(fake, kind):
    with pytest.raises(leaselock.InvalidName):
        KEYS[kind](fake.store, "job/None").run(int)
    assert KEYS[kind](fake.store, "job/None", trust_key=True).run(int) == 0


def test_trust_key_accepts_a_prefix_with_a_missing_value(fake):
    with pytest.raises(leaselock.InvalidName):
        fake.store.each("job/None").run(["a"], str)
    assert fake.store.each("job/None", trust_key=True).run(["a"], str)["done"] == 1


@pytest.mark.parametrize("kind", KEYS)
@pytest.mark.parametrize(("first", "other"), [({"cents": 5}, {"cents": 6}), (b"5", b"6")])
def test_another_fingerprint_is_refused(fake, kind, first, other):
    KEYS[kind](fake.store, fingerprint=first).run(int)
    with pytest.raises(leaselock.FingerprintMismatch):
        KEYS[kind](fake.store, fingerprint=other).run(int)


@pytest.mark.parametrize("kind", KEYS)
def test_result_passes_through_encode_and_decode(fake, kind):
    once = KEYS[kind](fake.store, encode=str, decode=Decimal)
    once.run(Decimal, "9.99")
    assert once.run(Decimal, "0") == Decimal("9.99")


@in_event_loop
async def test_batch_in_asyncio_need_not_wait(fake):
    await hold("each", fake.other_process)
    assert not await runs_without_waiting("each", fake.store)

"""Lock behaviour that Python programmers expect from `threading`, filelock and redis-py."""

import asyncio
import gc
import pickle
import threading
import weakref

import pytest

import leaselock
from conftest import PATIENCE, eventually


@pytest.fixture(params=["blocking", "asyncio"])
def acquire(request):
    """A function that calls a lock's `acquire` or `acquire_async`."""
    if request.param == "blocking":
        return lambda lock, *arguments, **options: lock.acquire(*arguments, **options)
    return lambda lock, *arguments, **options: asyncio.run(lock.acquire_async(*arguments, **options))


def test_acquire_without_blocking_returns_a_guard_or_false(store, acquire):
    lock = store.lock("x", timeout=PATIENCE)
    with acquire(lock, blocking=False) as guard:
        assert guard and lock.is_held
        assert acquire(store.lock("x"), blocking=False) is False
        assert acquire(store.lock("x"), False) is False
        assert acquire(store.lock("x"), False, -1) is False


def test_wait_that_runs_out_raises(store, acquire):
    with store.lock("x"):
        for arguments, options in [((True, 0.05), {}), ((), {"timeout": 0.05}), ((), {"timeout": 0}), ((True,), {})]:
            with pytest.raises(leaselock.Timeout):
                acquire(store.lock("x", timeout=0.05), *arguments, **options)


@pytest.mark.parametrize(
    ("of_the_lock", "arguments"),
    [(None, (True,)), (-1, ()), (0, (True, -1))],
    ids=["True is not one second", "-1 for the lock", "-1 overrides the lock"],
)
def test_wait_without_a_limit(store, acquire, of_the_lock, arguments):
    lock = store.lock("x", timeout=of_the_lock)
    guards = []
    waiter = threading.Thread(target=lambda: guards.append(acquire(lock, *arguments)), daemon=True)
    with store.lock("x"):
        waiter.start()
        waiter.join(1.5)
        assert waiter.is_alive()
    waiter.join(PATIENCE)
    assert guards.pop().release()


def test_ambiguous_arguments_are_refused(store, acquire):
    # With `acquire(5)`, filelock would wait for 5 s and `threading` forever.
    with pytest.raises(TypeError, match="timeout=5"):
        acquire(store.lock("x"), 5)
    with pytest.raises(TypeError, match="blocking=False"):
        acquire(store.lock("x"), timeout=False)
    with pytest.raises(ValueError, match="blocking=False"):
        acquire(store.lock("x"), False, 5)
    assert not store.lock("x").locked()


def with_its_copy(error):
    return [error, pickle.loads(pickle.dumps(error))]


def test_timeout_names_the_holder(store, acquire):
    for make in [
        store.lock,
        store.write_lock,
        store.election,
        lambda name, **options: store.lock_all([name], **options),
    ]:
        name = f"x/{len(list(store.names()))}"
        with make(name, owner="me") as guard, pytest.raises(leaselock.Timeout) as raised:
            acquire(make(name), timeout=0)
        for error in with_its_copy(raised.value):
            assert error.holder["owner"]["label"] == "me"
            assert error.holder["token"] == guard.tokens[name]
            assert str(error) == str(raised.value)


def test_timeout_of_once_names_the_runner(store):
    with pytest.raises(leaselock.Timeout) as raised, store.once("x", owner="me").start():
        store.once("x", timeout=0).start()
    assert raised.value.holder["owner"]["label"] == "me"


def test_lost_names_the_reason(store):
    guard = store.lock("x").acquire()
    store.lock("x").break_lease(force=True)
    # The first error comes from the Rust library, and the other two from the Python package.
    for call in [guard.renew, guard.check, guard.release]:
        with pytest.raises(leaselock.Lost) as raised:
            call()
        assert [error.reason for error in with_its_copy(raised.value)] == ["broken", "broken"]

    with store.lock("y") as guard:
        pass
    with pytest.raises(leaselock.Lost) as raised:
        guard.check()
    assert raised.value.reason == "released"


def test_everything_can_be_weakly_referenced(store):
    with store.lock("held") as guard:
        things = [
            *(store.lock("x"), store.election("e"), store.once("o"), store.once("o").start()),
            *(store.objects(), store.names()),
            *(guard.fence(), guard.fence().claim("data/x"), leaselock.Quorum([store]), leaselock.Polling()),
            *(leaselock.PruneProgress(), store.each("b")),
        ]
        for alive in [store, guard]:
            assert weakref.ref(alive)() is alive
        references = [weakref.ref(thing) for thing in things]
        assert [reference() for reference in references] == things

        things.clear()
        gc.collect()
        eventually("all are gone", lambda: not any(reference() for reference in references))


def test_times_are_rounded_to_milliseconds(store):
    with store.lock("x", ttl=6.0525):
        assert store.lock("x").inspect()["holders"][0]["ttl_ms"] == 6053
    assert store.once("o", ttl=100 / 3, retention=1000 / 3).run(lambda: 7) == 7

    # The record has the rounded TTL, which must still count as equal to ours.
    lock = store.lock("y", ttl=100 / 3, auto_renew=False)
    assert lock.resume(lock.acquire().detach()["holder"]).release()


def test_polling_is_shown_as_the_call_that_makes_it():
    assert repr(leaselock.Polling()) == "leaselock.Polling(min_interval=0.005, max_interval=5)"
    assert repr(eval(repr(leaselock.Polling.fast()))) == repr(leaselock.Polling.fast())

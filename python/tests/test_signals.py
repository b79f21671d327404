"""Real signals, which arrive at more points than `test_cancel.py` can try. The points vary by Python version."""

import contextvars
import ctypes
import gc
import random
import signal
import sys
import time
import traceback

import pytest

import leaselock
from conftest import eventually

# A TTL so long that no lease expires during a test, so only a release can free a lock.
LONG = 3600

ROUNDS = 1000

# Python 3.14 can handle a signal just after `__enter__` returns, which leaves even a `threading.Lock` held
# (https://github.com/python/cpython/issues/148874).
can_skip_block = sys.version_info[:2] == (3, 14)


@pytest.fixture
def store():
    store = leaselock.open("memory:///")
    yield store
    store.shutdown()


@pytest.mark.parametrize("enter", [lambda lock: lock, lambda lock: lock.acquire()], ids=["lock", "guard"])
def test_signal_during_the_last_operation_of_a_block_leaves_no_lock(store, enter):
    send_signal = ctypes.CDLL(None)["raise"]
    lock = store.lock("x", ttl=LONG)
    with pytest.raises(KeyboardInterrupt) as raised, enter(lock):
        # As with `x in a_long_list`, the signal arrives during an operation after which Python doesn't check for one.
        _ = None in map(send_signal, [signal.SIGINT])
    eventually("the lock is free", lambda: not lock.locked())
    assert raised.traceback, "it was alive all the time, with the variables of the interrupted functions"


class Round:
    """One call, during or after which a signal arrives."""

    def __init__(self, store, name):
        self.store, self.name = store, name
        self.lock = store.lock(f"{name}/x", ttl=LONG)
        self.once = store.once(f"{name}/x", ttl=LONG)
        self.has_worked = self.has_returned = self.has_signal = False
        # The traceback keeps the interrupted functions' variables alive, and they must not keep a lease held.
        self.interruption = None

    def work(self, item=None):
        self.has_worked = True
        return 7

    def with_lock(self):
        with self.lock:
            self.work()

    def acquire(self):
        self.lock.acquire()

    def run_once(self):
        assert self.once.run(self.work) == 7

    def run_each(self):
        assert self.store.each(self.name, ttl=LONG).run(["x"], self.work)["done"] == 1

    def interrupt(self, *_):
        self.has_signal = True
        raise KeyboardInterrupt

    def play(self, form, delay):
        signal.signal(signal.SIGALRM, self.interrupt)
        try:
            signal.setitimer(signal.ITIMER_REAL, delay)
            form(self)
            self.has_returned = True
            while not self.has_signal:
                # Don't just spin: Python 3.12.2 can miss a signal until the thread next takes the GIL.
                time.sleep(0)
        except KeyboardInterrupt as error:
            self.interruption = error

    def was_interrupted_in_the_package(self):
        frames = [frame for frame, _ in traceback.walk_tb(self.interruption.__traceback__)]
        return any(frame.f_globals["__name__"].startswith("leaselock") for frame in frames)


def play_rounds(store, form):
    form(Round(store, "first"))  # Trigger the imports now, so that they can't be interrupted.
    rounds = [Round(store, f"round/{number}") for number in range(ROUNDS)]
    longest_delay = 0.001
    # Python ignores exceptions in finalisers, which the garbage collector could run at any point.
    gc.disable()
    try:
        for one in rounds:
            one.play(form, random.uniform(1e-6, longest_delay))
            # Adapt the delay so that about one call in six ends before its signal, however fast the machine is.
            longest_delay *= 0.9 if one.has_returned else 1.02
    finally:
        gc.enable()
        signal.signal(signal.SIGALRM, signal.SIG_DFL)

    assert [one.name for one in rounds if not one.interruption] == [], "these calls have swallowed their signals"
    assert ROUNDS / 2 < sum(not one.has_returned for one in rounds) < ROUNDS, "the signals did not cover the call"
    return rounds


def assert_all_are_released(rounds):
    held = list(rounds)

    def are_released():
        held[:] = [one for one in held if one.lock.inspect()["state"] == "held"]
        return not held

    try:
        eventually("all locks are free", are_released)
    except AssertionError as error:
        raise AssertionError(f"{len(held)} locks stay held, one of them after the exception above") from (
            held[0].interruption or error
        )


def test_signal_at_any_moment_of_a_block_leaves_no_lock(store):
    # A skipped block never ends, so in this context it would enclose the later tests.
    rounds = contextvars.copy_context().run(play_rounds, store, Round.with_lock)
    if can_skip_block:
        rounds = [one for one in rounds if one.has_worked or one.was_interrupted_in_the_package()]
    assert_all_are_released(rounds)
    assert all(one.has_worked for one in rounds if one.has_returned)


def test_acquisition_that_raises_a_signal_leaves_no_lock(store):
    rounds = play_rounds(store, Round.acquire)
    assert all(one.lock.is_held for one in rounds if one.has_returned)
    # Once `acquire` has returned, the program owns the lock, even if its next instruction is interrupted.
    assert_all_are_released([one for one in rounds if one.was_interrupted_in_the_package()])


@pytest.mark.parametrize("form", [Round.run_once, Round.run_each])
def test_signal_at_any_moment_of_work_leaves_no_run_and_no_false_success(store, form):
    rounds = play_rounds(store, form)
    assert_all_are_released(rounds)
    done = {one for one in rounds if one.once.inspect()["state"] == "done"}
    assert [one.name for one in rounds if one.has_returned and one not in done] == []
    assert [one.name for one in done if not one.has_worked] == []

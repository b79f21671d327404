"""The history and the next holder both learn how the work under a lock ended."""

import asyncio
import contextlib
import copy
import subprocess
import sys
import textwrap

import pytest

import leaselock
from conftest import PATIENCE, unix_only

KINDS = {
    "lock": lambda store: store.lock("x"),
    "fair": lambda store: store.lock("x", fair=True),
    "reader": lambda store: store.read_lock("x"),
    "writer": lambda store: store.write_lock("x"),
    "semaphore": lambda store: store.semaphore("x", 2),
    "several": lambda store: store.lock_all(["a", "x"]),
    "election": lambda store: store.election("x"),
    "quorum": lambda store: leaselock.Quorum([store]).lock("x"),
}

RELEASED = ("released", None)


def outcome(hold):
    return hold["ended"], hold.get("reason")


def last_outcome(lock):
    return outcome(lock.inspect()["history"][-1])


def next_holder_sees(lock):
    with lock.acquire(timeout=PATIENCE) as guard:
        return outcome(guard.previous)


def in_block(context, error):
    with context:
        raise error


def in_async_block(context, error):
    async def main():
        # Catch the error here, because `KeyboardInterrupt` and `SystemExit` would stop the event loop immediately.
        try:
            async with context:
                raise error
        except BaseException as raised:
            return raised

    raise asyncio.run(main())


def decorated(lock, error):
    @lock
    def work():
        raise error

    work()


def decorated_async(lock, error):
    @lock
    async def work():
        raise error

    asyncio.run(work())


FORMS = {
    "with lock": in_block,
    "with guard": lambda lock, error: in_block(lock.acquire(), error),
    "async with lock": in_async_block,
    "async with guard": lambda lock, error: in_async_block(lock.acquire(), error),
    "decorator": decorated,
    "async decorator": decorated_async,
}


@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize("kind", KINDS)
def test_exception_is_recorded_without_its_message(store, kind, form):
    lock = KINDS[kind](store)
    with pytest.raises(ValueError):
        FORMS[form](lock, ValueError("card 4242"))
    assert last_outcome(store.lock("x")) == next_holder_sees(lock) == ("failed", "ValueError")
    assert next_holder_sees(lock) == RELEASED


class GreenletExit(BaseException):
    pass


@pytest.mark.parametrize("block", [in_block, in_async_block])
@pytest.mark.parametrize(
    ("error", "expected"),
    [
        (KeyboardInterrupt(), ("interrupted", "KeyboardInterrupt")),
        (asyncio.CancelledError(), ("interrupted", "CancelledError")),
        (GreenletExit(), ("interrupted", "GreenletExit")),
        (SystemExit(), ("interrupted", "SystemExit")),
        (SystemExit(0), ("interrupted", "SystemExit")),
        (SystemExit(3), ("failed", "SystemExit with exit code 3")),
        (SystemExit("the password is wrong"), ("failed", "SystemExit with exit code 1")),
    ],
    ids=repr,
)
def test_request_to_stop_is_no_failure(store, block, error, expected):
    with pytest.raises(type(error)):
        block(store.lock("x"), error)
    assert last_outcome(store.lock("x")) == expected

    # Use a copy, because a run replaces an exit code of 0.
    with pytest.raises(type(error)):
        block(store.once("o").start(), copy.copy(error))
    assert last_outcome(store.once("o")) == expected


def test_generator_that_is_closed_early_was_interrupted(store):
    def rows():
        with store.lock("x"):
            yield from range(2)

    assert list(rows()) == [0, 1] and last_outcome(store.lock("x")) == RELEASED
    with contextlib.closing(rows()) as unfinished:
        next(unfinished)
    assert last_outcome(store.lock("x")) == ("interrupted", "GeneratorExit")


@pytest.mark.parametrize("kind", ["leader", "once"])
def test_work_of_a_leader_or_a_run_fails_or_is_cancelled(store, kind):
    subject = store.election("x") if kind == "leader" else store.once("x")
    run = subject.lead_async if kind == "leader" else lambda work: subject.run_async(work, None)

    async def main():
        has_begun = asyncio.Event()

        async def fails(_):
            raise KeyError("secret")

        async def hangs(_):
            has_begun.set()
            await asyncio.sleep(PATIENCE)

        with pytest.raises(KeyError):
            await run(fails)
        assert last_outcome(subject) == ("failed", "KeyError")

        task = asyncio.ensure_future(run(hangs))
        await has_begun.wait()
        task.cancel()
        await asyncio.wait([task])
        assert last_outcome(subject) == ("interrupted", "CancelledError")

    asyncio.run(main())


@pytest.mark.parametrize("kind", KINDS)
def test_guard_is_marked_by_hand(store, kind):
    lock = KINDS[kind](store)
    guard = lock.acquire()
    guard.mark_failed("row 7")
    guard.mark_interrupted("the night is over")
    lock.release()
    guard.mark_failed("too late")
    assert next_holder_sees(lock) == ("interrupted", "the night is over")

    with pytest.raises(KeyError), lock as guard:
        guard.mark_failed("row 7")
        raise KeyError
    assert next_holder_sees(lock) == ("failed", "row 7")


def test_cancelled_acquisition_does_not_hide_the_failure_before_it(store, monkeypatch):
    def cancelled(*_):
        raise KeyboardInterrupt

    with pytest.raises(KeyError):
        in_block(store.lock("x"), KeyError())
    with monkeypatch.context() as patch, pytest.raises(KeyboardInterrupt):
        # Interrupt after the lock is acquired, but before the program receives its guard.
        patch.setattr(leaselock.Guard, "_deliver_to", cancelled)
        store.lock("x").acquire()
    assert next_holder_sees(store.lock("x")) == ("failed", "KeyError")


def test_dropped_lock_was_interrupted(store):
    async def drop():
        await store.lock("x").acquire_async()

    with pytest.warns(ResourceWarning):
        asyncio.run(drop())
    assert next_holder_sees(store.lock("x"))[0] == "interrupted"


EXITED = ("interrupted", "the process exited while it held the lock")
PROGRAMS = {
    "end": ("lock.acquire()", EXITED),
    "exit code": ("lock.acquire(); sys.exit(3)", EXITED),
    "uncaught": ("lock.acquire(); raise KeyError('secret')", ("failed", "KeyError")),
    "uncaught interrupt": ("lock.acquire(); raise KeyboardInterrupt", ("interrupted", "KeyboardInterrupt")),
    "marked": ("lock.acquire().mark_failed('row 7'); raise KeyError", ("failed", "row 7")),
    "exit handler": ("atexit.register(lock.acquire().release)", RELEASED),
    "other thread": (
        """
        has_entered = threading.Event()
        def work():
            with lock:
                has_entered.set()
                threading.Event().wait()
        threading.Thread(target=work, daemon=True).start()
        has_entered.wait()
        raise KeyError
        """,
        EXITED,
    ),
    "signal handler": (
        """
        def stop(*_):
            signal.signal(signal.SIGTERM, signal.SIG_DFL)
            sys.exit(0)
        signal.signal(signal.SIGTERM, stop)
        with lock:
            signal.raise_signal(signal.SIGTERM)
        """,
        ("interrupted", "SystemExit"),
    ),
    "forked child": (
        """
        with lock:
            if os.fork() == 0:
                sys.exit(3)
            assert os.waitstatus_to_exitcode(os.wait()[1]) == 3
        """,
        RELEASED,
    ),
}


@unix_only
@pytest.mark.parametrize("program", PROGRAMS)
def test_process_that_exits_says_how(store, program):
    code, expected = PROGRAMS[program]
    begin = "import atexit, os, signal, sys, threading, leaselock; lock = leaselock.open(sys.argv[1]).lock('x')\n"
    subprocess.run([sys.executable, "-c", begin + textwrap.dedent(code), store.url], timeout=PATIENCE, check=False)
    assert last_outcome(store.lock("x")) == expected

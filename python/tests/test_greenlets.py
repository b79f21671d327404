"""gevent and eventlet, with and without monkey patching."""

import subprocess
import sys
import textwrap

import pytest

from conftest import PATIENCE

GEVENT = "from gevent import Timeout, sleep, spawn; result = lambda greenlet: greenlet.get()"
EVENTLET = "from eventlet import Timeout, sleep, spawn; result = lambda greenlet: greenlet.wait()"
SETUPS = {
    "gevent": GEVENT,
    "gevent-patched": f"from gevent import monkey; monkey.patch_all(); {GEVENT}",
    "eventlet": EVENTLET,
    "eventlet-patched": f"import eventlet; eventlet.monkey_patch(); {EVENTLET}",
}
BEGIN = """
import os, sys, leaselock
store = leaselock.open(sys.argv[1])
def together(count, work):
    return [result(greenlet) for greenlet in [spawn(work, number) for number in range(count)]]
"""


@pytest.fixture(params=SETUPS)
def run(request, store):
    def run(code):
        program = SETUPS[request.param] + BEGIN + textwrap.dedent(code)
        command = [sys.executable, "-W", "error::RuntimeWarning", "-c", program, store.url]
        done = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE)
        assert done.returncode == 0, done.stderr
        return done.stderr

    return run


def test_greenlet_cannot_release_the_hold_of_another(run):
    run("""
        lock = store.lock("x")
        def intrude(number):
            assert not lock.is_held
            try:
                lock.release()
            except leaselock.NotHeld:
                return True
        with lock:
            assert together(2, intrude) == [True, True]
        [guard] = together(1, lambda number: lock.acquire())
        assert all(together(20, intrude)) and guard.release()
    """)


def test_greenlets_take_turns(run):
    run("""
        inside = []
        def work(number):
            with lock:
                inside.append(number)
                # Longer than the wait after which a thread gets a warning.
                sleep(1.2 if len(inside) == 1 else 0.01)
                inside.append(number)
        for lock in [store.lock("x"), store.write_lock("w"), store.semaphore("s", 1), store.election("e")]:
            together(3, work)
        assert len(inside) == 24 and inside[::2] == inside[1::2], inside
    """)


def test_other_waits_let_greenlets_run(run):
    run("""
        assert len(set(together(3, lambda number: store.once("o").run(lambda: sleep(0.1) or number)))) == 1
        together(4, lambda _: store.objects().update("n", lambda old: sleep(0.01) or (old or b"") + b"."))
        assert store.objects().read("n") == b"...."
    """)


def test_each_greenlet_releases_its_own_guard(run):
    run("""
        lock, guards = store.read_lock("r"), []
        def read(_):
            with lock as guard:
                guards.append(guard)
                while len(guards) < 2 or (guard is guards[1] and all(one.is_held for one in guards)):
                    sleep(0.01)
                assert guard.is_held
        together(2, read)
    """)


def test_interrupted_wait_leaves_no_lock(run):
    run("""
        held = store.lock("x").acquire()
        with Timeout(0.1, False):
            store.lock("x").acquire()
            sys.exit("two holders")
        held.release()
        store.lock("x").acquire().release()
    """)


def test_line_of_the_library_does_not_block_the_log(run):
    """A library thread must not hold a `logging` lock, because a greenlet that waits for it may never wake up."""
    errors = run("""
        import ctypes, logging
        from tempfile import TemporaryFile
        errors, seen = TemporaryFile(), []
        class Slow(logging.StreamHandler):
            def emit(self, record):
                seen.append(record)
                ctypes.CDLL(None).usleep(200_000)  # No patch makes this green.
                super().emit(record)
        logging.getLogger().addHandler(Slow())
        real = os.dup(2)
        os.dup2(errors.fileno(), 2)
        store.lock("x").acquire()
        while not seen and b"dropped it" not in os.pread(errors.fileno(), 9999, 0):
            sleep(0.001)
        logging.warning("a line of the program")
        os.write(real, os.pread(errors.fileno(), 9999, 0))
    """)
    assert "dropped it while it was held" in errors and "a line of the program" in errors


def test_forked_child_does_not_continue_a_wait(run):
    run("""
        def wait():
            try:
                with store.lock("x") as guard:
                    return guard.is_held
            except leaselock.Forked:
                return "forked"
        if os.fork.__module__ == "gevent.os":
            # Its waitpid needs SIGCHLD, so the handler must be there before the child ends.
            sys.modules["gevent"].get_hub().loop.install_sigchld()
        with store.lock("x"):
            waiter = spawn(wait)
            sleep(0.1)
            child = os.fork()
            if child == 0:
                os._exit(result(waiter) != "forked")
        assert result(waiter) is True and os.waitpid(child, 0)[1] == 0
    """)

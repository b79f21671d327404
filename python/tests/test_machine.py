"""Processes of one machine that want one lock."""

import contextlib
import os
import signal
import subprocess
import sys

import pytest

from conftest import PATIENCE, SHORT_TTL, eventually

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux has wake-ups")

# Evaluates each line of its input, and prints the result.
PROGRAM = """
import os, signal, sys, time, leaselock
signal.alarm(int(sys.argv[3]))
store = leaselock.open(sys.argv[1])
lock = store.lock("x", **eval(sys.argv[2]))
for line in sys.stdin:
    print(eval(line), flush=True)
"""
# Such a waiter enters in time only if a release wakes it.
RARELY = "polling=leaselock.Polling(shortest=1800, longest=3600)"


class Process(subprocess.Popen):
    def begin(self, expression):
        print(expression, file=self.stdin, flush=True)

    def result(self):
        return self.stdout.readline().strip()

    def ask(self, expression):
        self.begin(expression)
        return self.result()


@pytest.fixture
def start(tmp_path):
    """Starts a process. All have one temporary directory, by a relative path."""
    started = []
    for name in ["store", "relative"]:
        (tmp_path / name).mkdir(mode=0o700)

    def start(ttl=3600, options=""):
        options = f"dict(ttl={ttl}, {options})"
        command = [sys.executable, "-c", PROGRAM, f"file://{tmp_path}/store", options, str(int(PATIENCE))]
        environment = {**os.environ, "TMPDIR": "relative", "XDG_RUNTIME_DIR": ""}
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
        started.append(Process(command, cwd=tmp_path, env=environment, **pipes))
        return started[-1]

    yield start
    for process in started:
        with process:
            process.kill()


def listens(tmp_path):
    """Whether a waiter has opened a bell. It creates the pipe before that, and locks it afterwards."""
    with open("/proc/locks") as locks:
        text = locks.read()
    with contextlib.suppress(FileNotFoundError):
        return any(f":{bell.stat().st_ino} " in text for bell in tmp_path.glob("relative/*/bell-*"))


def test_h37_lock_of_a_killed_process_waits_for_its_lease(start):
    holder, successor = start(ttl=SHORT_TTL), start(ttl=SHORT_TTL)
    before = float(holder.ask("time.monotonic()"))
    assert holder.ask("lock.acquire().is_held") == "True"
    holder.kill()
    assert holder.wait() == -signal.SIGKILL
    assert successor.ask("lock.acquire().previous['ended']") == "expired"
    assert float(successor.ask("time.monotonic()")) - before > SHORT_TTL


@pytest.mark.parametrize("options", ["", "note='other'", "max_hold=7200", "fair=True"])
def test_release_wakes_a_single_waiter(start, tmp_path, options):
    holder = start()
    waiter = start(options=f"{RARELY}, {options}")
    holder.ask("lock.acquire()")
    waiter.begin("lock.acquire().is_held")
    eventually("a waiter", lambda: listens(tmp_path))
    released = float(holder.ask("(lock.release(), time.monotonic())[1]"))
    assert waiter.result() == "True"
    # A waiter with a ticket would poll by itself after 20 s.
    assert float(waiter.ask("time.monotonic()")) - released < 15
    waiter.ask("lock.release()")
    eventually("no file is left", lambda: not list(tmp_path.glob("relative/*/*")))


def test_forked_child_of_a_dead_holder_does_not_keep_the_lock(start):
    holder, successor = start(ttl=SHORT_TTL), start(ttl=SHORT_TTL)
    holder.ask("lock.acquire()")
    # The child ends with its input.
    holder.ask("os.fork() or os._exit(len(sys.stdin.read()))")
    holder.kill()
    assert successor.ask("lock.acquire().previous['ended']") == "expired"

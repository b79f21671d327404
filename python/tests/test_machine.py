"""Processes of one machine that want one lock."""

import os
import signal
import subprocess
import sys

import pytest

from conftest import PATIENCE, eventually

# Evaluates each line of its input, and prints the result.
PROGRAM = """
import os, signal, sys, time, leaselock
signal.alarm(int(sys.argv[3]))
store = leaselock.open(sys.argv[1])
lock = store.lock("x", ttl=int(sys.argv[2]))
for line in sys.stdin:
    print(eval(line), flush=True)
"""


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

    def start(ttl=3600):
        command = [sys.executable, "-c", PROGRAM, f"file://{tmp_path}/store", str(ttl), str(int(PATIENCE))]
        environment = {**os.environ, "TMPDIR": "relative", "XDG_RUNTIME_DIR": ""}
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
        started.append(Process(command, cwd=tmp_path, env=environment, **pipes))
        return started[-1]

    yield start
    for process in started:
        with process:
            process.kill()


def waits_in_kernel(process):
    with open("/proc/locks") as locks:
        return any("->" in line and f" {process.pid} " in line for line in locks)


def test_h37_lock_of_a_killed_process_waits_for_its_lease(start):
    holder, successor = start(ttl=5), start(ttl=5)
    before = float(holder.ask("time.monotonic()"))
    assert holder.ask("lock.acquire().is_held") == "True"
    holder.kill()
    assert holder.wait() == -signal.SIGKILL
    assert successor.ask("lock.acquire().previous['ended']") == "expired"
    assert float(successor.ask("time.monotonic()")) - before > 5


def test_h37_lease_outlives_the_process_that_handed_it_off(start, tmp_path):
    first, second, third = start(), start(), start()
    for process in [first, second, third]:
        process.ask("store.lock('another').acquire().release()")
    first.ask("lock.acquire()")
    second.begin("lock.acquire()")
    eventually("a queue", lambda: list(tmp_path.glob("relative/*/*/holder")))
    third.begin("lock.acquire().is_held")
    eventually("the third process waits", lambda: waits_in_kernel(third))
    first.ask("lock.release()")
    second.result()
    second.ask("os.chdir('/'), lock.release(), sys.exit()")
    assert second.wait() == 0 and third.result() == "True"
    assert start().ask("lock.try_acquire()") == "None"

"""Processes on the same host that compete for a lock."""

import signal
import subprocess
import sys

import pytest

from conftest import PATIENCE, SHORT_TTL

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="forks, and compares the clocks of two processes")

# A program that evaluates each line of its input and prints the result.
PROGRAM = """
import os, signal, sys, time, leaselock
signal.alarm(int(sys.argv[3]))
store = leaselock.open(sys.argv[1])
lock = store.lock("x", ttl=float(sys.argv[2]))
for line in sys.stdin:
    print(eval(line), flush=True)
"""


class Process(subprocess.Popen):
    def ask(self, expression):
        print(expression, file=self.stdin, flush=True)
        return self.stdout.readline().strip()


@pytest.fixture
def start(shared_url):
    started = []

    def start(ttl):
        command = [sys.executable, "-c", PROGRAM, shared_url, str(ttl), str(PATIENCE)]
        started.append(Process(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True))
        return started[-1]

    yield start
    for process in started:
        with process:
            process.kill()


def test_lock_of_a_killed_process_waits_for_its_lease(start):
    """The process's work might still be running even though the process appears dead (hazard H37)."""
    holder, successor = start(ttl=SHORT_TTL), start(ttl=SHORT_TTL)
    before = float(holder.ask("time.monotonic()"))
    assert holder.ask("lock.acquire().is_held") == "True"
    holder.kill()
    assert holder.wait() == -signal.SIGKILL
    assert successor.ask("lock.acquire().previous['ended']") == "expired"
    assert float(successor.ask("time.monotonic()")) - before > SHORT_TTL


def test_forked_child_of_a_dead_holder_does_not_keep_the_lock(start):
    holder, successor = start(ttl=SHORT_TTL), start(ttl=SHORT_TTL)
    holder.ask("lock.acquire()")
    # The child exits when its standard input closes.
    holder.ask("os.fork() or os._exit(len(sys.stdin.read()))")
    holder.kill()
    assert successor.ask("lock.acquire().previous['ended']") == "expired"

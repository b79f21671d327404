"""Processes of one machine that want one lock."""

import contextlib
import os
import signal
import subprocess
import sys
import time

import pytest

from conftest import PATIENCE, SHORT_TTL, eventually

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux has wake-ups and host queues")

# Evaluates each line of its input, and prints the result.
PROGRAM = """
import os, signal, sys, time, leaselock
signal.alarm(int(sys.argv[3]))
store = leaselock.open(sys.argv[1], host_handoff=eval(sys.argv[4]))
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

    def start(ttl=3600, options="", host_handoff=True):
        options = f"dict(ttl={ttl}, {options})"
        command = [sys.executable, "-c", PROGRAM, f"file://{tmp_path}/store", options, str(int(PATIENCE))]
        command.append(str(host_handoff))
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


@pytest.mark.parametrize("options", ["", "note='other'", "max_hold=7200", "fair=True"])
@pytest.mark.parametrize("host_handoff", [None, True], ids=["default", "handoff"])
def test_release_wakes_a_single_waiter(start, tmp_path, options, host_handoff):
    holder = start(host_handoff=host_handoff)
    waiter = start(options=f"{RARELY}, {options}", host_handoff=host_handoff)
    holder.ask("lock.acquire()")
    waiter.begin("lock.acquire().is_held")
    eventually("a waiter", lambda: listens(tmp_path))
    holder.ask("lock.release()")
    assert waiter.result() == "True"
    waiter.ask("lock.release()")
    eventually("no file is left", lambda: not list(tmp_path.glob("relative/*/*")))


@pytest.mark.parametrize("options", [RARELY, "polling=leaselock.Polling.fast()"], ids=["rarely", "often"])
def test_waiters_enter_in_their_order_of_arrival(start, tmp_path, options):
    holder, *waiters = [start(options=options) for _ in range(6)]
    holder.ask("lock.acquire()")
    # Each hold is too long for a hand-off, so the lock passes through the store.
    work = "[lock.acquire().token, time.sleep(0.6), lock.release()][0]"
    waiters[0].begin(work)
    eventually("a queue", lambda: list(tmp_path.glob("relative/*/*/holder")))
    for waiter in waiters[1:]:
        waiter.begin(work)
        eventually("the next one waits", lambda: waits_in_kernel(waiter))
    # After 3 s, all of them also poll.
    time.sleep(3.5)
    holder.begin(f"[lock.release(), {work}][1]")
    tokens = [int(process.result()) for process in [*waiters, holder]]
    assert tokens == sorted(tokens)


def test_newcomer_queues_behind_a_waiter_and_passes_it_only_if_it_is_frozen(start, tmp_path):
    holder, waiter, newcomer = start(), start(), start()
    holder.ask("lock.acquire()")
    waiter.begin("lock.acquire().is_held")
    eventually("a queue", lambda: list(tmp_path.glob("relative/*/*.????????????????/holder")))
    waiter.send_signal(signal.SIGSTOP)
    os.waitpid(waiter.pid, os.WUNTRACED)
    holder.ask("lock.release()")
    assert newcomer.ask("lock.acquire().is_held") == "True"
    assert waits_in_kernel(newcomer)
    waiter.send_signal(signal.SIGCONT)
    newcomer.ask("lock.release()")
    assert waiter.result() == "True"


def test_h53_forked_child_of_a_dead_holder_delays_one_turn(start, tmp_path):
    first, holder, successor, later = [start(ttl=SHORT_TTL) for _ in range(4)]
    first.ask("lock.acquire()")
    holder.begin("lock.acquire()")
    eventually("a queue", lambda: list(tmp_path.glob("relative/*/*/holder")))
    first.ask("lock.release()")
    holder.result()
    # The child ends with its input.
    holder.ask("os.fork() or os._exit(len(sys.stdin.read()))")
    holder.kill()
    assert successor.ask("lock.acquire().previous['ended']") == "expired"
    assert waits_in_kernel(successor), "the child has the queue"
    successor.ask("lock.release()")
    for _ in range(3):
        assert later.ask("[lock.acquire().is_held, lock.release()][0]") == "True"
    assert not waits_in_kernel(later)

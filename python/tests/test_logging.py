"""Which level turns events on, and what happens to the log at a fork, at exit and behind a slow handler."""

import re
import subprocess
import sys
import textwrap

import pytest

from conftest import PATIENCE, unix_only


def output_of(code, *arguments):
    command = [sys.executable, "-W", "ignore::DeprecationWarning", "-c", textwrap.dedent(code), *map(str, arguments)]
    # Filling the log's queue can take 40 s of CPU time in a debug build, on a core that other tests share.
    done = subprocess.run(command, capture_output=True, text=True, timeout=10 * PATIENCE)
    assert (done.returncode, done.stderr) == (0, "")
    return done.stdout.splitlines()


@pytest.mark.parametrize(
    ("setup", "is_on"),
    [
        ("logger.setLevel(20)", True),
        ("leaselock.log_level(20)", True),
        ("logging.root.setLevel(10)", False),
        ("logger.setLevel(20); leaselock.log_level(30)", False),
        ("logger.setLevel(30); leaselock.log_level(20)", False),
        ("logger.setLevel(20); logging.disable(20)", False),
    ],
)
def test_one_switch_turns_events_on(setup, is_on):
    code = f"""
        import leaselock, logging, sys
        lock = leaselock.open("memory:///").lock("a")
        logging.basicConfig(stream=sys.stdout, format="%(lock_event)s")
        logger = logging.getLogger("leaselock")
        {setup}
        lock.acquire().release()
    """
    assert output_of(code) == (["acquired", "released"] if is_on else [])


def test_lock_creates_no_logger_for_a_later_configuration_to_disable():
    code = """
        import leaselock, logging.config
        with leaselock.open("memory:///").lock("a"):
            logging.config.dictConfig({"version": 1})
        print(logging.getLogger("leaselock").disabled)
    """
    assert output_of(code) == ["False"]


@unix_only
@pytest.mark.parametrize("imports", ["leaselock, logging", "logging, leaselock"])
def test_fork_waits_for_the_message_that_is_being_written(imports):
    code = f"""
        import {imports}, os, threading, time
        writing, buffer_lock = threading.Event(), threading.Lock()

        class SlowFile(logging.Handler):
            def emit(self, record):
                with buffer_lock:
                    writing.set()
                    time.sleep(0.2)

        logging.basicConfig(level=20, handlers=[SlowFile()])
        leaselock.log_level(20)
        leaselock._import_everything()
        store = leaselock.open("memory:///")
        for _ in range(3):
            store.lock("backlog").acquire().release()
        writing.wait()
        if os.fork() == 0:
            os._exit(buffer_lock.locked())
        print(os.wait()[1])
    """
    assert output_of(code) == ["0"]


@unix_only
def test_stuck_handler_only_delays_a_fork():
    code = """
        import leaselock, logging, os, threading
        leaselock._threads.LOG_TIMEOUT = 0.1
        writing, go_on = threading.Event(), threading.Event()
        logging.getLogger("leaselock").setLevel(20)
        logging.getLogger("leaselock").addFilter(lambda _: writing.set() or go_on.wait())
        with leaselock.open("memory:///").lock("a"):
            writing.wait()
            if os.fork() == 0:
                os._exit(0)
            go_on.set()
        print(os.wait()[1])
    """
    assert output_of(code) == ["0"]


FLOOD = """
    import leaselock, leaselock.testing, logging, sys, threading, time
    go_on = threading.Event()
    logging.basicConfig(level=20, stream=sys.stdout)
    leaselock.log_level(20)
    logging.getLogger("leaselock").addFilter(lambda _: go_on.wait() and not time.sleep({delay}))
    leaselock._threads.LOG_TIMEOUT = {timeout}

    fake = leaselock.testing.FakeStore()
    for _ in range({locks}):
        fake.store.lock("flood").acquire().release()
    guard = fake.store.lock("last").acquire()
    fake.lose_lease("last")
    go_on.set()
"""


@pytest.mark.parametrize(
    ("locks", "delay", "timeout"), [(5100, 0, PATIENCE), (200, 0.05, 2)], ids=["queue is full", "program exits"]
)
def test_slow_handler_loses_only_info_events_and_is_told_how_many(locks, delay, timeout):
    lines = output_of(FLOOD.format(locks=locks, delay=delay, timeout=timeout))

    written = sum(line.startswith("INFO") for line in lines)
    dropped = sum(map(int, re.findall(r"WARNING:leaselock:dropped (\d+)", "\n".join(lines))))
    assert dropped > 0 and written <= 10_000 and written + dropped == 2 * locks + 1
    assert any(line.startswith("WARNING") and "reason=broken" in line for line in lines)


@pytest.mark.parametrize("imports", ["leaselock, logging", "logging, leaselock"])
@pytest.mark.parametrize("ending", ["work()", "work(); logging.shutdown()", "atexit.register(work)"])
def test_log_is_drained_before_its_file_is_closed(tmp_path, imports, ending):
    code = f"""
        import {imports}, atexit, sys, time
        logging.basicConfig(level=20, filename=sys.argv[1], filemode="w", format="%(lock_event)s")
        logging.getLogger("leaselock").addFilter(lambda _: not time.sleep(0.1))
        leaselock.log_level(20)
        work = leaselock.open("memory:///").lock("a")(lambda: None)
        {ending}
    """
    output_of(code, tmp_path / "log")
    assert (tmp_path / "log").read_text().split() == ["acquired", "released"]

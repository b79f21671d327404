"""Stores for tests. Each test has its own prefix."""

import logging
import os
import shutil
import signal
import sys
import time
import uuid
from pathlib import Path
from urllib.parse import urlsplit, urlunsplit

import pytest

import leaselock

#: The stores that `localstack/up.sh` starts, by the variables that `localstack/env.sh` prints.
EMULATORS = ["ministack", "azurite", "gcs"]

#: Seconds. Machines can be slow and busy.
PATIENCE = 60

# A test should pass although a process or an emulator stalls for 3 s. tests/support/src/timing.rs explains these
# times. Tests that need neither keep the default TTL.

#: Seconds: a timeout that is not over after a stall, and a second more.
BEYOND_STALL = 5

#: Seconds: the TTL of a lease that survives a stall, and that a test can still wait out.
SHORT_TTL = 10

#: Seconds: a renewal interval with which a holder notices a loss soon, however long its TTL is.
FAST_RENEWAL = 0.5

#: For tests that need a directory store, a fork, or a signal of Unix.
unix_only = pytest.mark.skipif(sys.platform == "win32", reason="needs Unix")

# These files test what only Unix has, or need packages and programs that we do not install for Windows.
if sys.platform == "win32":
    collect_ignore = [
        "test_botocore.py",
        "test_cleanup.py",
        "test_credentials.py",
        "test_decorator_order.py",
        "test_file_descriptors.py",
        "test_greenlets.py",
        "test_minimal_client.py",
        "test_numpy.py",
        "test_one_host.py",
        "test_payment_service.py",
        "test_pickle.py",
        "test_signals.py",
    ]

# Older versions cannot even import this file. The step `python-versions` of ./test runs it.
collect_ignore_glob = ["test_newest_python.py"] if sys.version_info < (3, 14) else []

# Our log thread would otherwise create this logger at its first warning. pytest 9.2 iterates over all
# loggers before each test, and fails with a RuntimeError if one is added at that moment.
logging.getLogger("leaselock")

# Background jobs ignore Ctrl-C, and the processes of the tests would inherit that.
signal.signal(signal.SIGINT, signal.default_int_handler)


def pytest_collection_modifyitems(items):
    """Starts the tests of the payment service first, so that the others run during their minute of waiting."""
    items.sort(key=lambda item: item.path.name != "test_payment_service.py")


@pytest.fixture
def tmp_path(tmp_path):
    """A temporary directory that contains `locks`."""
    (tmp_path / "locks").mkdir()
    return tmp_path


def skip_unless_in_ci(reason):
    """Skips a test that lacks a store or a program. With CI=true, which ./test sets, the test fails instead."""
    if os.environ.get("CI") == "true":
        pytest.fail(reason)
    pytest.skip(reason)


def url_on(name, tmp_path):
    if name == "file":
        if sys.platform == "win32":
            pytest.skip("Windows has no directory store")
        return f"file://{tmp_path}/locks"
    url = os.environ.get(f"LEASELOCK_TEST_{name.upper()}")
    if not url:
        skip_unless_in_ci(f"{name} is not running: localstack/up.sh")
    parts = urlsplit(url)
    return urlunsplit(parts._replace(path=f"{parts.path.rstrip('/')}/t-{uuid.uuid4().hex}"))


@pytest.fixture(params=["file", *EMULATORS])
def url(request, tmp_path):
    """A new prefix on each store."""
    return url_on(request.param, tmp_path)


@pytest.fixture
def shared_url(tmp_path):
    """A store that other processes can open too: a directory, or on Windows a bucket."""
    return url_on("ministack" if sys.platform == "win32" else "file", tmp_path)


@pytest.fixture
def store(tmp_path):
    """A new directory, for tests that need only one kind of store. On Windows it is a store in memory."""
    if sys.platform == "win32":
        return leaselock.open("memory:///")
    return leaselock.open(url_on("file", tmp_path))


@pytest.fixture
def command():
    """The command `leaselock`."""
    tool = os.environ.get("LEASELOCK_COMMAND") or shutil.which("leaselock")
    if not tool:
        skip_unless_in_ci("the command is not installed, and LEASELOCK_COMMAND does not name it")
    return str(Path(tool).resolve())


def eventually(what, condition):
    end = time.monotonic() + PATIENCE
    while time.monotonic() < end:
        if condition():
            return
        time.sleep(0.01)
    raise AssertionError(f"not in time: {what}")


def in_a_child(work):
    """Runs `work` in a forked child. Returns the exit code of the child, which is 0 unless `work` raises."""
    pid = os.fork()
    if pid == 0:
        code = 1
        try:
            work()
            code = 0
        except SystemExit as end:
            code = end.code
        finally:
            # Otherwise the child would go on to run the remaining tests.
            os._exit(code)
    return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])

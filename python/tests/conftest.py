"""Store fixtures and shared helpers. Each test gets its own prefix."""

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

#: The emulators that `localstack/up.sh` starts, named after the variables that `localstack/env.sh` prints.
EMULATORS = ["ministack", "azurite", "gcs"]

#: Timeout in seconds for anything that should happen eventually. It's generous because machines can be slow and busy.
PATIENCE = 60

# A test should pass even if a process or emulator stalls for 3 s. tests/support/src/timing.rs explains the values
# below. Tests that need none of them keep the default TTL.

#: A timeout, in seconds, that outlasts a stall plus one more second.
BEYOND_STALL = 5

#: A TTL, in seconds, that's long enough to survive a stall but short enough for a test to wait out.
SHORT_TTL = 10

#: A renewal interval, in seconds, that lets a holder notice a loss quickly however long its TTL is.
FAST_RENEWAL = 0.5

#: Marks tests that need a directory store, a fork or a Unix signal.
unix_only = pytest.mark.skipif(sys.platform == "win32", reason="needs Unix")

# These files test Unix-only features, or need packages and programs that we don't install on Windows.
if sys.platform == "win32":
    collect_ignore = [
        "test_botocore.py",
        "test_bucket_types.py",
        "test_cleanup.py",
        "test_credential_files.py",
        "test_credentials.py",
        "test_decorator_order.py",
        "test_endings.py",
        "test_file_descriptors.py",
        "test_greenlets.py",
        "test_json_form.py",
        "test_logins.py",
        "test_minimal_client.py",
        "test_numpy.py",
        "test_one_host.py",
        "test_payment_service.py",
        "test_pickle.py",
        "test_signals.py",
    ]

# Older Python versions can't even import this file. `./test` runs it in the `python-versions` step.
collect_ignore_glob = ["test_newest_python.py"] if sys.version_info < (3, 14) else []

# Create the logger now, or our log thread would create it at its first warning. pytest 9.2 iterates over all loggers
# before each test, and fails with a RuntimeError if one is added at that moment.
logging.getLogger("leaselock")

# Restore the Ctrl-C handler. Background jobs ignore Ctrl-C, and the tests' subprocesses would inherit that.
signal.signal(signal.SIGINT, signal.default_int_handler)


def pytest_collection_modifyitems(items):
    """Starts the payment service tests first, so that other tests can run during their minute of waiting."""
    items.sort(key=lambda item: item.path.name != "test_payment_service.py")


@pytest.fixture
def tmp_path(tmp_path):
    """A temporary directory with a `locks` subdirectory."""
    (tmp_path / "locks").mkdir()
    return tmp_path


def skip_or_fail(reason):
    """Skips a test whose store or program is missing. Under ./test, fails the test instead."""
    if os.environ.get("LEASELOCK_TEST_NO_SKIPS"):
        pytest.fail(reason)
    pytest.skip(reason)


def url_on(name, tmp_path):
    if name == "file":
        if sys.platform == "win32":
            pytest.skip("Windows has no directory store")
        return f"file://{tmp_path}/locks"
    url = os.environ.get(f"LEASELOCK_TEST_{name.upper()}")
    if not url:
        skip_or_fail(f"{name} is not running: localstack/up.sh")
    parts = urlsplit(url)
    return urlunsplit(parts._replace(path=f"{parts.path.rstrip('/')}/t-{uuid.uuid4().hex}"))


@pytest.fixture(params=["file", *EMULATORS])
def url(request, tmp_path):
    """The URL of a fresh prefix, parametrised over the stores."""
    return url_on(request.param, tmp_path)


@pytest.fixture
def shared_url(tmp_path):
    """The URL of a store that other processes can open too: a directory, or a bucket on Windows."""
    return url_on("ministack" if sys.platform == "win32" else "file", tmp_path)


@pytest.fixture
def store(tmp_path):
    """A fresh directory store (in-memory on Windows), for tests that need only one kind of store."""
    if sys.platform == "win32":
        return leaselock.open("memory:///")
    return leaselock.open(url_on("file", tmp_path))


@pytest.fixture
def command():
    """The path of the `leaselock` CLI."""
    tool = os.environ.get("LEASELOCK_COMMAND") or shutil.which("leaselock")
    if not tool:
        skip_or_fail("the command is not installed, and LEASELOCK_COMMAND does not name it")
    return str(Path(tool).resolve())


def eventually(what, condition):
    end = time.monotonic() + PATIENCE
    while time.monotonic() < end:
        if condition():
            return
        time.sleep(0.01)
    raise AssertionError(f"not in time: {what}")


def in_a_child(work):
    """Runs `work` in a forked child and returns the child's exit code, which is 0 unless `work` raises."""
    pid = os.fork()
    if pid == 0:
        code = 1
        try:
            work()
            code = 0
        except SystemExit as end:
            code = end.code
        finally:
            # Exit here, or the child would run the remaining tests too.
            os._exit(code)
    return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])

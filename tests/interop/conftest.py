"""Tests for the recipes and examples in the documentation. Most run them in third-party programs.

Each file has a step in ./test that installs the programs it needs. `./test --list` describes the steps.
"""

import shutil
import signal
import tempfile
from pathlib import Path

import pytest

# Background jobs ignore Ctrl-C. Restore the handler so that the tests' child processes don't inherit that setting.
signal.signal(signal.SIGINT, signal.default_int_handler)
# Make SIGTERM run the teardown too. The hosts' jobs are in their own sessions, so nothing else would kill them.
signal.signal(signal.SIGTERM, signal.default_int_handler)


@pytest.fixture
def site(request):
    """Provides a `Site` with a temporary directory for one test's hosts. The directory is kept if the test fails."""
    # Imported here because it needs psutil, which may not be installed for tests that use no hosts.
    from host import Site

    # Avoid pytest's temporary directories: Postgres has to run as another user, who can't access them.
    folder = Path(tempfile.mkdtemp(prefix="interop-"))
    earlier_failures = request.session.testsfailed
    with Site(folder) as site:
        yield site
    if request.session.testsfailed > earlier_failures:
        site.print_logs()
    else:
        shutil.rmtree(folder)


@pytest.fixture
def host(site):
    """Provides a `Host` for tests that need only one."""
    from host import Host

    return Host(site)

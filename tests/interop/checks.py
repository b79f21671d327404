"""Helpers shared by all interop tests.

Uses only the standard library, because some tests run in another tool's Python environment.
"""

import os
import re
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
#: Path to the CLI. The build's other binaries and libraries are in the same directory.
LEASELOCK = Path(os.environ.get("LEASELOCK_COMMAND", ROOT / "target/debug/leaselock")).resolve()
#: Timeout in seconds, meant only to end a hung test. The longest legitimate wait is a two-minute TTL.
PATIENCE = 400


def wait_for(what, condition, every=0.1):
    """Polls `condition` until it returns a truthy value, and returns that value."""
    end = time.monotonic() + PATIENCE
    while not (found := condition()):
        assert time.monotonic() < end, f"waited in vain for {what}"
        time.sleep(every)
    return found


def expect(found, expected, what):
    __tracebackhide__ = True
    assert found == expected, f"{what}: expected {expected!r}, found {found!r}"


def changed(code, pattern, replacement):
    code, changes = re.subn(pattern, replacement, code)
    assert changes == 1, f"{changes} matches of {pattern} in the recipe"
    return code


def lines(path):
    return path.read_text().splitlines() if path.exists() else []

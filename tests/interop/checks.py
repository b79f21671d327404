"""What all tests of this folder use. It needs no packages, because some run in the environment of another tool."""

import os
import re
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
#: The command. The other programs and libraries of the same build are in its folder.
LEASELOCK = Path(os.environ.get("LEASELOCK_COMMAND", ROOT / "target/debug/leaselock")).resolve()
#: Seconds. It only ends a test that hangs. The longest wait is a TTL of two minutes.
PATIENCE = 400


def wait_for(what, condition, every=0.1):
    """Calls `condition` until its result is true, and returns that result."""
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

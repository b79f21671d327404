#!/usr/bin/env python3
"""Skips days in an instant, for tests that need old records. Requires Linux, glibc and a C compiler.

    eval "$(tests/interop/shifted_clock.py FOLDER DAYS)"

This skips DAYS days for every program that the shell starts afterwards. FOLDER stores the skips made so far. See
shifted_clock.c for how process clocks and a directory store's clock are shifted.
"""

import shlex
import struct
import subprocess
import sys
import time
from datetime import timedelta
from pathlib import Path

#: Must match `FILE_BYTES` and `struct skip` in shifted_clock.c.
FILE_BYTES = 4096
SKIP = struct.Struct("qq")


class ShiftedClock:
    """The clock of every process started with `environment`. The current process's clock is unaffected."""

    def __init__(self, folder):
        self.skips = folder / "skips"
        library = folder / "shifted_clock.so"
        if not self.skips.exists():
            folder.mkdir(parents=True, exist_ok=True)
            source = Path(__file__).with_suffix(".c")
            subprocess.run(["cc", "-shared", "-fPIC", "-O1", "-o", library, source, "-ldl"], check=True)
            self.skips.write_bytes(bytes(FILE_BYTES))
        self.environment = {"LD_PRELOAD": str(library), "SHIFTED_CLOCK": str(self.skips)}

    def skip(self, duration):
        """Moves the clock forward, or back if `duration` is negative. Also affects running processes."""
        # Get the real time from a file's mtime, because Python's clock is shifted too if the shell has run this script
        # before. An mtime can lag by 100 ms, so sleep first to keep it later than that of every existing file.
        time.sleep(0.2)
        self.skips.touch()
        now = self.skips.stat().st_mtime_ns
        with self.skips.open("r+b") as file:
            earlier = sum(at != 0 for at, _ in SKIP.iter_unpack(file.read()))
            assert (earlier + 1) * SKIP.size < FILE_BYTES, "too many skips"
            file.seek(earlier * SKIP.size)
            file.write(SKIP.pack(now, int(duration.total_seconds())))


if __name__ == "__main__":
    clock = ShiftedClock(Path(sys.argv[1]).resolve())
    clock.skip(timedelta(days=int(sys.argv[2])))
    for name, value in clock.environment.items():
        print(f"export {name}={shlex.quote(value)}")

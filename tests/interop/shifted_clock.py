#!/usr/bin/env python3
"""Lets days pass in an instant, for tests that need old records. It needs Linux, glibc and a C compiler.

    eval "$(tests/interop/shifted_clock.py FOLDER DAYS)"

skips DAYS for all programs that this shell starts afterwards. FOLDER keeps the skips so far.
shifted_clock.c explains how the clocks of the processes and of a directory store are moved.
"""

import shlex
import struct
import subprocess
import sys
import time
from datetime import timedelta
from pathlib import Path

#: `FILE_BYTES` and `struct skip` of shifted_clock.c.
FILE_BYTES = 4096
SKIP = struct.Struct("qq")


class ShiftedClock:
    """The clock of all processes that are started with `environment`. That of this process stays right."""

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
        """Moves the clock forward, or back if `duration` is negative, also for processes that are running."""
        # We take the real time from a file, because Python's clock is shifted too if a shell has already
        # called us. That time can lag by 100 ms, so the pause keeps it clear of all earlier files.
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

#!/usr/bin/env python3
"""Plays a bad night on three hosts with real processes, and checks that `leaselock status` names each fault.

    tests/interop/bad_night.py COMMAND [--period SECONDS] [--store URL] [--page FILE] [--stay PERIODS]

A period of some seconds stands for a day. A host is killed, a job hangs, a disk is full, a job is no longer started,
another is paused, and the batch of a third has a bad item. Each host is a UTS namespace, so this needs Linux.
"""

import argparse
import contextlib
import json
import os
import shlex
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

HOSTS = ["web-1", "web-2", "web-3"]
PERIODS = 7
LOAD = 'case $LEASELOCK_ITEM in *17*) echo "$LEASELOCK_ITEM, line 3: no price" >&2; exit 1 ;; esac'

# For each job: its health, and words of its reason and of its output.
FAULTS = {
    "report": ("failing", "exit 2 on web-1, web-2", "No space left on device"),
    "sync/orders": ("overdue", "on web-3", ""),
    "cleanup": ("late", "not started", ""),
    "billing": ("paused", "new schema", ""),
    "import": ("failing", "exit 123 on web-", "shop 17.csv"),
}


class Night:
    def __init__(self, options, folder, cleanup):
        self.options, self.folder, self.cleanup = options, folder, cleanup
        store = options.store or f"file://{folder}"
        self.environment = {"PATH": os.environ["PATH"], "USER": "ana", "LEASELOCK_CONFIG": "", "LEASELOCK_STORE": store}

    def start(self, host, *arguments):
        """Starts the command on `host`, in a session of its own."""
        on_host = ["unshare", "--uts", "--map-root-user", "sh", "-c", 'hostname "$0" && exec "$@"', host]
        process = subprocess.Popen(
            [*on_host, self.options.command.resolve(), "-q", *arguments],
            cwd=self.folder,
            env=self.environment,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            start_new_session=True,
        )
        self.cleanup.callback(stop, process)
        return process

    def cron(self, host, job, script):
        period = self.options.period
        options = [f"--once-per={period}s", "--zone=UTC", f"--ttl={max(period // 3, 3)}s", "--keep-stderr"]
        return self.start(host, "run", *options, "--max-attempts=2", job, "--", "sh", "-c", script)

    def play(self, number):
        """Does what the three crontabs would do in the period with this number, from 0."""
        first, second = HOSTS[number % 3], HOSTS[(number + 1) % 3]
        work = f"sleep {self.options.period / 6}"

        for host in first, second:
            self.cron(host, "report", f"{work}; ls -l / >/dev/{'full' if number >= 4 else 'null'}")
        self.cron(first, "sync/orders", "sleep 3600" if number == 2 else work)
        if number < 3:
            self.cron(second, "cleanup", work)
        if number == 4:
            pause = ["acquire", "--ttl=1h", "--note=new schema", "--handle=pause.json", "billing"]
            self.start("laptop", *pause).wait()
        self.cron(second, "billing", work)
        # A new shop opens each day.
        shops = f"seq -f 'shop %g.csv' 11 {12 + number}"
        each = f'{shlex.quote(str(self.options.command.resolve()))} -q each "shops/$LEASELOCK_PERIOD"'
        self.cron(first, "import", f"{shops} | {each} -- sh -c {shlex.quote(LOAD)}")

        if number == 1:
            doomed = self.cron(first, "backup", f"touch begun; sleep {self.options.period}")
            wait_until(lambda: (self.folder / "begun").exists())
            # The watchdog has to die too, or it would free the lock at once.
            subprocess.run(["pkill", "-KILL", "--session", str(doomed.pid)], check=True)
        self.cron(second, "backup", work)

    def status(self, *options):
        command = [self.options.command, "status", *options]
        result = subprocess.run(command, env=self.environment, stdout=subprocess.PIPE, text=True, check=False)
        assert result.returncode == 1, result
        return result.stdout

    def check(self):
        print(self.status(), flush=True)
        if self.options.page:
            self.options.page.write_text(self.status("--html"))
        jobs = {job["name"]: job for job in map(json.loads, self.status("--json").splitlines())}
        for name, (health, why, output) in FAULTS.items():
            job = jobs[name]
            assert (job["ok"], job["health"]) == (False, health), job
            assert why in job["why"] and output in (job["output"] or ""), job
        death = jobs["backup"]["last_failure"]
        assert (death["ended"], death["owner"]["host"]) == ("expired", "web-2"), death


def stop(process):
    process.terminate()
    process.wait()


def wait_until(condition):
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline, "the job has not begun"
        time.sleep(0.05)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("command", type=Path, metavar="COMMAND")
    parser.add_argument("--period", type=int, default=20, help="the seconds that stand for a day (default: 20)")
    parser.add_argument("--store", help="the URL of an empty store (default: a temporary directory)")
    parser.add_argument("--page", type=Path, help="write the page of `status --html` to this file")
    parser.add_argument("--stay", type=int, default=0, help="go on for so many periods, so that people can look")
    options = parser.parse_args()

    # Unwinding ends the jobs, which are in sessions of their own.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as cleanup:
        night = Night(options, Path(folder), cleanup)
        for number in range(PERIODS + options.stay):
            time.sleep(options.period - time.time() % options.period)
            night.play(number)
            if number == PERIODS - 1:
                time.sleep(options.period * 0.7)
                night.check()


if __name__ == "__main__":
    main()

#!/usr/bin/env python3
"""Runs a long list in groups with real processes, through killed workers, a broken worker and ten bad items. Needs Linux.

    localstack/up.sh minio && eval "$(localstack/env.sh)"
    benches/long_list.py COMMAND PACKAGE --language python --items 1000000
    benches/long_list.py COMMAND PACKAGE --language shell --items 100000
    benches/long_list.py COMMAND PACKAGE --memory

COMMAND and PACKAGE are as for each.py. Exits with 1 unless every sound item was done, and every worker has reported
exactly the bad ones. With --memory, it only measures the private memory of `each --jobs 32` once all jobs are running.
"""

import argparse
import contextlib
import json
import os
import random
import signal
import subprocess
import sys
import tempfile
import time
import uuid
from pathlib import Path

from each import kill_session

BAD_ITEMS = 10
JOBS_FOR_MEMORY = 32

# The work notes its item in the file `done`, unless the item is bad or the worker is broken.
PYTHON_WORKER = """\
import json, os
import leaselock

done = os.open("done", os.O_WRONLY | os.O_APPEND)

def work(item):
    if item.startswith("bad") or os.environ["BROKEN"]:
        raise OSError("cannot load it")
    os.write(done, f"{item}\\n".encode())

each = leaselock.open(os.environ["LEASELOCK_STORE"]).each("job", max_attempts=3, groups=True)
try:
    report = each.run(open("items").read().split(), work)
except leaselock.ItemsFailed as error:
    report = error.report
print(json.dumps(report))
"""
SHELL_WORK = 'case $BROKEN$LEASELOCK_ITEM in file*) echo "$LEASELOCK_ITEM" >> done ;; *) exit 1 ;; esac'


class Trial:
    """One batch under a new prefix, with its files in `folder`."""

    def __init__(self, options, folder, cleanup):
        self.options, self.folder, self.cleanup = options, folder, cleanup
        bucket, mark, query = options.emulator.partition("?")
        self.environment = {
            "PATH": os.environ["PATH"],
            "PYTHONPATH": str(options.package.resolve()),
            "PYTHONDONTWRITEBYTECODE": "1",
            "LEASELOCK_CONFIG": "",
            "LEASELOCK_STORE": f"{bucket}/long-{uuid.uuid4().hex}{mark}{query}",
        }
        self.deadline = time.monotonic() + options.limit

        self.bad = [f"bad-{number}" for number in range(BAD_ITEMS)]
        self.sound = [f"file-{number}.csv" for number in range(options.items - BAD_ITEMS)]
        (folder / "items").write_text("\n".join(self.bad + self.sound) + "\n")
        (folder / "done").touch()

    def start(self, command, **variables):
        """Returns the process, which has the items as its input, and the file with its output."""
        output = self.folder / f"output-{uuid.uuid4().hex}"
        with open(self.folder / "items") as items, open(output, "w") as file:
            process = subprocess.Popen(
                command,
                cwd=self.folder,
                env=self.environment | variables,
                stdin=items,
                stdout=file,
                stderr=file,
                start_new_session=True,
            )
        self.cleanup.callback(lambda: process.poll() is None and kill_session(process))
        return process, output

    def each(self, *options, script):
        return [self.options.command.resolve(), "-q", "each", *options, "job", "--", "sh", "-c", script]

    def start_worker(self, is_broken=False):
        command = [sys.executable, "-c", PYTHON_WORKER]
        if self.options.language == "shell":
            command = self.each("--json", "--groups", "--max-attempts=3", "--jobs=2", script=SHELL_WORK)
        return self.start(command, BROKEN="yes" if is_broken else "")

    def wait_until(self, condition):
        while not condition():
            if time.monotonic() > self.deadline:
                sys.exit("not done in time")
            time.sleep(0.1)

    def run(self):
        started = time.monotonic()
        workers = [self.start_worker() for _ in range(self.options.workers)]
        broken = self.start_worker(is_broken=True)

        all_bytes = sum(len(item) + 1 for item in self.sound)
        for kill in range(1, self.options.kills + 1):
            share = kill / (self.options.kills + 1)
            self.wait_until(lambda share=share: (self.folder / "done").stat().st_size >= share * all_bytes)
            victim, _ = workers.pop(random.randrange(len(workers)))
            kill_session(victim)
            workers.append(self.start_worker())

        for process, output in [*workers, broken]:
            self.wait_until(lambda process=process: process.poll() is not None)
            report = json.loads(output.read_text().splitlines()[-1])
            failed = sorted(failure["item"] for failure in report["failures"])
            if (failed, report["done"]) != (self.bad, len(self.sound)):
                sys.exit(f"a worker has reported {report['done']} items as done, and these as failed: {failed}")

        done = (self.folder / "done").read_text().split()
        if set(done) != set(self.sound):
            sys.exit(f"{len(set(self.sound) - set(done))} sound items were not done")
        print(
            f"{self.options.items} items in {time.monotonic() - started:.0f} s: the {BAD_ITEMS} bad ones were reported, "
            f"and {self.options.kills} kills have repeated {len(done) - len(self.sound)}"
        )

    def measure_memory(self):
        process, _ = self.start(self.each(f"--jobs={JOBS_FOR_MEMORY}", script="echo >> done; exec sleep 600"))
        self.wait_until(lambda: (self.folder / "done").stat().st_size >= JOBS_FOR_MEMORY)

        kilobytes = 0
        for entry in Path("/proc").glob("[0-9]*"):
            with contextlib.suppress(OSError):
                if os.getsid(int(entry.name)) == process.pid and (entry / "exe").samefile(self.options.command):
                    lines = (entry / "smaps_rollup").read_text().splitlines()
                    # A page that several of them share is counted once.
                    kilobytes += sum(int(line.split()[1]) for line in lines if line.startswith("Pss_Anon:"))
        print(f"{self.options.items} items, {JOBS_FOR_MEMORY} jobs: {kilobytes / 1024:.0f} MB of private memory")
        # Unlike `kill_session`, this reaches the children, which have sessions of their own.
        process.terminate()
        process.wait()


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("command", type=Path, metavar="COMMAND")
    parser.add_argument("package", type=Path, metavar="PACKAGE")
    parser.add_argument("--language", choices=["python", "shell"], default="shell")
    parser.add_argument("--items", type=int, default=100_000, help="the length of the list (default: 100000)")
    parser.add_argument("--workers", type=int, default=4, help="the healthy processes (default: 4)")
    parser.add_argument("--kills", type=int, default=4, help="how many workers are killed (default: 4)")
    parser.add_argument("--limit", type=float, default=3600, help="give up after these seconds (default: 3600)")
    parser.add_argument("--memory", action="store_true", help="measure the memory of the command instead")
    parser.add_argument("--emulator", default=os.environ.get("LEASELOCK_TEST_MINIO"), help="the URL of a store")
    options = parser.parse_args()
    if not options.emulator:
        parser.error("start MinIO, or pass --emulator")

    # Unwinding ends the workers, which are in sessions of their own.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as cleanup:
        trial = Trial(options, Path(folder), cleanup)
        if options.memory:
            trial.measure_memory()
        else:
            trial.run()


if __name__ == "__main__":
    main()

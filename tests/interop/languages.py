#!/usr/bin/env python3
"""Runs examples/languages in Go and Bash: tests/interop/languages.py LEASELOCK

`./test languages` installs the runtimes.
"""

import json
import os
import signal
import subprocess
import sys
import tempfile
import time
import unittest
from pathlib import Path

EXAMPLES = Path(__file__).resolve().parents[2] / "examples/languages"
LEASELOCK = Path(sys.argv.pop(1)).resolve()
#: Seconds.
PATIENCE = 120
FOREVER = 100_000


class Sandbox:
    def setUp(self):
        self.folder = Path(self.enterContext(tempfile.TemporaryDirectory(ignore_cleanup_errors=True)))
        (self.folder / "store").mkdir()
        self.env = {
            "PATH": f"{LEASELOCK.parent}:{os.environ['PATH']}",
            "XDG_RUNTIME_DIR": str(self.folder),
            "LEASELOCK_CONFIG": "",
            "LEASELOCK_STORE": f"file://{self.folder}/store",
            "LEASELOCK_TTL": "8s",
        }

    def leaselock(self, *arguments):
        return subprocess.run([LEASELOCK, *arguments], env=self.env, cwd=self.folder, check=True, capture_output=True)

    def history(self):
        return json.loads(self.leaselock("history", "--json", "a").stdout)["history"]

    def await_ends(self, ends):
        """Waits for this history. `leaselock hold` may still be writing it after its program has ended."""
        end = time.monotonic() + PATIENCE
        while (found := [past["ended"] for past in self.history()]) != ends:
            self.assertLess(time.monotonic(), end, found)
            time.sleep(0.05)

    def spawn(self, command, until=""):
        """Starts a program, and waits until it has printed a text."""
        with tempfile.NamedTemporaryFile(dir=self.folder, delete=False) as log:
            job = subprocess.Popen(command, env=self.env, stdout=log, stderr=log)
        self.addCleanup(job.wait)
        self.addCleanup(job.kill)
        job.output, end = Path(log.name).read_text, time.monotonic() + PATIENCE
        while until not in job.output():
            self.assertLess(time.monotonic(), end, job.output())
            time.sleep(0.05)
        return job


class Cases(Sandbox):
    """The examples that work under the lock `a` for some seconds."""

    def start(self, seconds, until=""):
        return self.spawn([*self.command, "a", str(seconds)], until)

    def succeeds(self, job):
        self.assertEqual(job.wait(PATIENCE), 0, job.output())
        self.assertIn(f"working with token {self.history()[-1]['token']}\ndone\n", job.output())

    def fails(self, job):
        self.assertNotEqual(job.wait(PATIENCE), 0, job.output())
        self.assertNotIn("done", job.output().splitlines())

    def test_holder(self):
        self.succeeds(self.start(1))
        self.assertEqual([past["ended"] for past in self.history()], ["released"])

    def test_waiter(self):
        self.leaselock("acquire", "--ttl", "1h", "--handle", "handle", "a")
        waiter = self.start(0, until="waiting")
        self.assertNotIn("working", waiter.output())
        self.leaselock("release", "--handle", "handle")
        self.succeeds(waiter)

    def test_waiter_that_times_out(self):
        self.leaselock("acquire", "--ttl", "1h", "a")
        self.env["LEASELOCK_WAIT"] = "1s"
        waiter = self.start(0, until="gave up")
        self.fails(waiter)
        self.assertNotIn("working with token", waiter.output())

    def test_lost_lease(self):
        holder = self.start(FOREVER, until="working")
        self.leaselock("break", "--force", "a")
        self.fails(holder)
        # Only a release writes this line, because nobody is waiting to take over.
        self.await_ends(["broken"])

    def test_killed_leaselock(self):
        holder = self.start(FOREVER, until="working")
        hold = json.loads(self.leaselock("show", "--json", "a").stdout)["holders"][0]["owner"]["pid"]
        os.kill(hold, signal.SIGKILL)
        self.fails(holder)

    def test_killed_parent(self):
        holder = self.start(FOREVER, until="working")
        waiter = self.start(0, until="waiting")
        holder.kill()
        self.succeeds(waiter)
        self.assertEqual([past["ended"] for past in self.history()], ["expired", "released"])


class Go(Cases, unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.command = [cls.enterClassContext(tempfile.TemporaryDirectory()) + "/hold"]
        assert not subprocess.check_output(["gofmt", "-l", EXAMPLES])
        subprocess.run(["go", "build", "-o", *cls.command, EXAMPLES / "hold.go"], check=True)


class Bash(Cases, unittest.TestCase):
    command = ["bash", EXAMPLES / "hold.bash"]

    def test_child_with_the_pipes_keeps_the_lock(self):
        script, running = self.folder / "hold.bash", self.folder / "running"
        child = f"sh -c 'echo child >&2; while [ -e {running} ]; do sleep 0.1; done' <&$events >&$requests"
        script.write_text(self.command[1].read_text().replace("sleep 1", child))
        self.command = ["bash", script]
        running.touch()
        self.start(1, until="child").kill()
        self.env["LEASELOCK_WAIT"] = "20s"
        self.fails(self.start(0, until="gave up"))
        running.unlink()
        del self.env["LEASELOCK_WAIT"]
        self.succeeds(self.start(0))


unittest.main(verbosity=2)

"""Runs examples/languages in Go and Bash.

`./test languages` installs the runtimes.
"""

import json
import os
import signal
import subprocess
import tempfile
import unittest

import pytest

from checks import ROOT, wait_for

EXAMPLES = ROOT / "examples/languages"
FOREVER = 100_000


class Cases:
    """The examples that work under the lock `a` for some seconds."""

    @pytest.fixture(autouse=True)
    def prepare(self, host):
        self.host, self.folder, self.env = host, host.folder, host.env
        self.env["LEASELOCK_TTL"] = "8s"

    def leaselock(self, *arguments):
        return self.host.run("leaselock", *arguments)

    def history(self):
        return json.loads(self.leaselock("history", "--json", "a"))["history"]

    def await_ends(self, ends):
        """Waits for this history. `leaselock hold` may still be writing it after its program has ended."""
        wait_for(f"the history {ends}", lambda: [past["ended"] for past in self.history()] == ends)

    def start(self, seconds, until=""):
        """Starts the example, and waits until it has printed a text."""
        job = self.host.start(*self.command, "a", seconds)
        wait_for(f"the text {until!r}", lambda: until in job.output())
        return job

    def succeeds(self, job):
        self.assertEqual(job.code(), 0, job.output())
        self.assertIn(f"working with token {self.history()[-1]['token']}\ndone\n", job.output())

    def fails(self, job):
        self.assertNotEqual(job.code(), 0, job.output())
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

    def test_host_without_the_store(self):
        del self.env["LEASELOCK_STORE"]
        self.fails(self.start(0))

    def test_lost_lease(self):
        holder = self.start(FOREVER, until="working")
        self.leaselock("break", "--force", "a")
        self.fails(holder)
        # Only a release writes this line, because nobody is waiting to take over.
        self.await_ends(["broken"])

    def test_killed_leaselock(self):
        holder = self.start(FOREVER, until="working")
        hold = json.loads(self.leaselock("show", "--json", "a"))["holders"][0]["owner"]["pid"]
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

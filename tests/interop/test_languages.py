"""Tests the Go and Bash examples in examples/languages.

`./test languages` installs the runtimes.
"""

import json
import os
import signal
import subprocess
import tempfile
import unittest

import psutil
import pytest

from checks import ROOT, changed, wait_for

EXAMPLES = ROOT / "examples/languages"
FOREVER = 100_000


class Cases:
    """Tests shared by the examples. Each example holds the lock `a` and works for a given number of seconds."""

    @pytest.fixture(autouse=True)
    def prepare(self, host):
        self.host, self.folder, self.env = host, host.folder, host.env
        self.env["LEASELOCK_TTL"] = "8s"

    def leaselock(self, *arguments):
        return self.host.run("leaselock", *arguments)

    def history(self):
        return json.loads(self.leaselock("history", "--json", "a"))["history"]

    def pid_of_hold(self):
        return json.loads(self.leaselock("show", "--json", "a"))["holders"][0]["owner"]["pid"]

    def await_ends(self, ends):
        """Waits for the history to match `ends`. `leaselock hold` may still be writing it after its parent exits."""
        wait_for(f"the history {ends}", lambda: [past["ended"] for past in self.history()] == ends)

    def start(self, seconds, until=""):
        """Starts the example, and waits until its output contains `until`."""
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
        job = self.start(0)
        self.fails(job)
        self.assertIn("set --store or LEASELOCK_STORE", job.output())

    def test_lost_lease(self):
        holder = self.start(FOREVER, until="working")
        self.leaselock("break", "--force", "a")
        self.fails(holder)
        # No waiter is there to take over, so this history entry proves that the holder released the lock.
        self.await_ends(["broken"])

    def test_killed_leaselock(self):
        holder = self.start(FOREVER, until="working")
        os.kill(self.pid_of_hold(), signal.SIGKILL)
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

    def cancel(self, job):
        """Cancels the example's context with a signal, which doesn't reach `leaselock hold`."""
        job.terminate()
        self.assertEqual(job.code(), 1, job.output())
        self.assertIn("context canceled", job.output())

    def test_cancelled_wait_leaves_the_queue(self):
        def waiters():
            return json.loads(self.leaselock("show", "--json", "a"))["waiters"]

        self.leaselock("acquire", "--ttl", "1h", "a")
        waiter = self.start(0, until="waiting")
        wait_for("the waiter's ticket", waiters)
        self.cancel(waiter)
        self.assertNotIn("working with token", waiter.output())
        self.assertEqual(waiters(), [])

    def test_cancelled_work_releases_the_lock(self):
        self.cancel(self.start(FOREVER, until="working"))
        self.assertEqual([past["ended"] for past in self.history()], ["interrupted"])


class Bash(Cases, unittest.TestCase):
    command = ["bash", EXAMPLES / "hold.bash"]

    def replace_step(self, step):
        script = self.folder / "hold.bash"
        script.write_text(self.command[1].read_text().replace("sleep 1", step))
        self.command = ["bash", script]

    def test_write_after_hold_has_exited(self):
        running = self.folder / "running"
        self.replace_step(f"""trap 'echo "$line"' EXIT; echo step; while [ -e {running} ]; do sleep 0.1; done""")
        # The script's next message to `hold` is `release` if it has one step, and `confirm` if it has two.
        for steps in (1, 2):
            running.touch()
            holder = self.start(steps, until="step")
            hold = psutil.Process(self.pid_of_hold())
            hold.suspend()
            self.leaselock("run", "a", "--", "true")
            hold.resume()
            wait_for("the exit of `hold`", lambda hold=hold: not hold.is_running())
            running.unlink()
            self.assertEqual(holder.code(), 1, holder.output())
            self.assertEqual(json.loads(holder.printed().splitlines()[-1])["event"], "lost")

    def test_script_waits_for_hold_after_a_loss(self):
        # Make `leaselock hold` slow to exit. A script that doesn't wait for it will end before the file exists.
        exited = self.folder / "exited"
        self.replace_step("leaselock break --force a")
        script = self.command[1]
        slow_hold = f'leaselock hold -- "$1" || true; sleep 1; touch {exited};'
        script.write_text(changed(script.read_text(), "exec leaselock hold .*?;", slow_hold))
        self.fails(self.start(FOREVER))
        self.assertTrue(exited.exists())

    def test_children_do_not_ignore_sigpipe(self):
        self.replace_step("""sh -c 'kill -PIPE $$' || echo "child: $?" >&2""")
        holder = self.start(1)
        self.succeeds(holder)
        self.assertIn("child: 141", holder.output())

    def test_child_with_the_pipes_keeps_the_lock(self):
        running = self.folder / "running"
        child = f"sh -c 'echo child >&2; while [ -e {running} ]; do sleep 0.1; done' <&$events >&$requests"
        self.replace_step(child)
        running.touch()
        self.start(1, until="child").kill()
        self.env["LEASELOCK_WAIT"] = "20s"
        self.fails(self.start(0, until="gave up"))
        running.unlink()
        del self.env["LEASELOCK_WAIT"]
        self.succeeds(self.start(0))

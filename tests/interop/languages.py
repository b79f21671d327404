#!/usr/bin/env python3
"""Runs examples/languages in Go, Node.js and Bash: tests/interop/languages.py LEASELOCK

`./test languages` installs the runtimes.
"""

import json
import os
import signal
import subprocess
import sys
import tempfile
import threading
import time
import unittest
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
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

    def history(self, name="a"):
        return json.loads(self.leaselock("history", "--json", name).stdout)["history"]

    def await_ends(self, ends, name="a"):
        """Waits for this history. `leaselock hold` may still be writing it after its program has ended."""
        end = time.monotonic() + PATIENCE
        while (found := [past["ended"] for past in self.history(name)]) != ends:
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


class Provider(BaseHTTPRequestHandler):
    """A payment provider that honours idempotency keys. It answers while the server's gate is open."""

    def do_POST(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        self.server.keys.append(self.headers["Idempotency-Key"])
        self.server.called.set()
        self.server.gate.wait(PATIENCE)

        body = json.dumps({"charge": self.server.keys.index(self.headers["Idempotency-Key"])}).encode()
        try:
            self.send_response(self.server.status)
            self.end_headers()
            self.wfile.write(body)
        except ConnectionError:
            pass  # The test has ended the caller.

    def log_message(self, *_):
        pass


class Node(Sandbox, unittest.TestCase):
    """The example that pays an order once."""

    KEY = "payments/42"
    RECEIPT = 'paid: {"charge":0}'

    def setUp(self):
        super().setUp()
        self.provider = self.enterContext(ThreadingHTTPServer(("127.0.0.1", 0), Provider))
        self.provider.keys = []
        self.provider.status = 200
        self.provider.called = threading.Event()
        self.provider.gate = threading.Event()
        self.provider.gate.set()
        threading.Thread(target=self.provider.serve_forever).start()
        self.addCleanup(self.provider.shutdown)
        self.addCleanup(self.provider.gate.set)
        self.env["PROVIDER_URL"] = f"http://127.0.0.1:{self.provider.server_port}"
        self.env["LEASELOCK_OWNER"] = "checkout"

    def pay(self, cents=999):
        return self.spawn(["node", EXAMPLES / "hold.mjs", "42", str(cents)])

    def hanging_payment(self):
        """Starts a payment that the provider has charged, but not answered."""
        self.provider.gate.clear()
        job = self.pay()
        self.assertTrue(self.provider.called.wait(PATIENCE), job.output())
        return job

    def script(self, code, until=""):
        head = f"import {{ once }} from '{(EXAMPLES / 'hold.mjs').as_uri()}'; const key = '{self.KEY}';"
        return self.spawn(["node", "--input-type=module", "--eval", head + code], until)

    def holder(self):
        return json.loads(self.leaselock("show", "--json", self.KEY).stdout)["holders"][0]["owner"]["pid"]

    def freeze_holder(self):
        hold = self.holder()
        os.kill(hold, signal.SIGSTOP)
        return hold

    def ends(self, job, code, text):
        self.assertEqual(job.wait(PATIENCE), code, job.output())
        self.assertIn(text, job.output())

    def test_duplicates_pay_once(self):
        for job in [self.pay() for _ in range(3)]:
            # On a slow host, a duplicate may give up before the first one has paid.
            self.assertTrue(job.wait(PATIENCE) == 0 or "BusyError" in job.output(), job.output())
        self.ends(self.pay(), 0, self.RECEIPT)
        self.assertEqual(self.provider.keys, [self.KEY])

    def test_other_amount_is_refused(self):
        self.ends(self.pay(), 0, self.RECEIPT)
        self.ends(self.pay(cents=5), 1, "another request")
        self.assertEqual(self.provider.keys, [self.KEY])

    def test_declined_payment_is_tried_again(self):
        self.provider.status = 402
        self.ends(self.pay(), 1, "402")
        self.provider.status = 200
        self.ends(self.pay(), 0, self.RECEIPT)
        self.await_ends(["failed", "finished"], self.KEY)

    def test_busy_names_the_holder(self):
        first = self.hanging_payment()
        self.ends(self.pay(), 1, f"BusyError: {self.KEY} is held by checkout")
        self.provider.gate.set()
        self.ends(first, 0, self.RECEIPT)

    def test_retry_after_a_crash_sends_the_same_key(self):
        self.hanging_payment().kill()
        self.provider.gate.set()
        end = time.monotonic() + PATIENCE
        while (retry := self.pay()).wait(PATIENCE) != 0:
            self.assertIn("BusyError", retry.output())
            self.assertLess(time.monotonic(), end)
        self.assertIn(self.RECEIPT, retry.output())
        self.assertEqual(self.provider.keys, [self.KEY, self.KEY])

    def test_break_aborts_the_request(self):
        job = self.hanging_payment()
        self.leaselock("break", "--once", "--force", "--reason", "stuck", self.KEY)
        self.ends(job, 1, "LostError: the lease was lost: broken")
        self.await_ends(["broken"], self.KEY)

    def test_killed_leaselock_aborts_the_request(self):
        job = self.hanging_payment()
        os.kill(self.holder(), signal.SIGKILL)
        self.ends(job, 1, "LostError")

    def test_frozen_leaselock_aborts_by_the_deadline(self):
        work = "(signal) => new Promise((_, reject) => { signal.onabort = () => reject(signal.reason); console.log('go') })"
        job = self.script(f"await once(key, {{}}, {work})", until="go")
        self.addCleanup(os.kill, self.freeze_holder(), signal.SIGKILL)
        self.ends(job, 1, "the lease was not renewed in time")

    def test_check_sees_the_deadline_while_the_event_loop_is_blocked(self):
        job = self.script("await once(key, {}, (_, guard) => { console.log('go'); for (;;) guard.check() })", until="go")
        self.ends(job, 1, "the lease was not renewed in time")

    def test_renewals_move_the_deadline(self):
        work = "async (signal, guard) => { await new Promise((end) => setTimeout(end, 10_000)); guard.check(); return 7 }"
        self.ends(self.script(f"console.log('got', await once(key, {{}}, {work}))"), 0, "got 7")

    def test_time_limit_ends_the_wait_and_the_work(self):
        work = "(signal) => fetch(process.env.PROVIDER_URL, { method: 'POST', body: 'x', signal })"
        limited = f"await once(key, {{ waitMs: 600_000, signal: AbortSignal.timeout(3000) }}, {work})"
        first = self.hanging_payment()
        self.ends(self.script(limited), 1, "TimeoutError")
        self.ends(self.script(limited.replace("once(key", "once('other'")), 1, "TimeoutError")
        self.await_ends(["failed"], "other")
        self.provider.gate.set()
        self.ends(first, 0, self.RECEIPT)

    def test_result_without_a_json_form_is_not_repeated(self):
        for key, result in [("a", "10n"), ("b", "new Date()")]:
            code = f"await once('{key}', {{}}, () => {{ console.log('ran'); return {result} }})"
            self.ends(self.script(code), 0, "ran")
            self.ends(self.script(code), 1, "is done, but its result was not stored")

    def test_missing_values_and_objects_do_not_make_two_requests_equal(self):
        self.ends(self.script("await once(`pay/${undefined}`, {}, () => 1)"), 1, "identifies nothing")
        self.ends(self.script("await once(key, { fingerprint: { cents: 5 } }, () => 1); console.log('ran')"), 0, "ran")
        self.ends(self.script("await once(key, { fingerprint: { cents: 500 } }, () => 1)"), 1, "another request")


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

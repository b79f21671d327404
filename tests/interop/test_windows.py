"""Tests the Windows CLI under Wine, alongside the Linux CLI.

`./test windows` builds both, and starts Wine and the emulators.
"""

import json
import os
import shlex
import signal
import subprocess
import tempfile
import threading
import unittest
import uuid
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from urllib.parse import parse_qsl, urlencode, urlsplit, urlunsplit

from checks import LEASELOCK, PATIENCE, wait_for

LINUX = [LEASELOCK]
WINDOWS = ["wine", Path(os.environ["LEASELOCK_WINDOWS_COMMAND"]).resolve()]


def windows_path(path):
    """Converts a path for Wine, which exposes the whole file system as drive Z."""
    return "Z:" + str(path).replace("/", "\\")


class Hold:
    """A running `leaselock hold` process."""

    def __init__(self, process):
        self.process = process

    def write(self, line):
        self.process.stdin.write(line.encode() + b"\r\n")
        self.process.stdin.flush()

    def expect(self, name):
        """Returns the next event, which must be `name`. Skips events that a busy host can cause at any time."""
        for line in self.process.stdout:
            event = json.loads(line)
            if event["event"] == name:
                return event
            assert event["event"] in ("at_risk", "recovered", "wanted"), f"{event} instead of {name}"
        raise AssertionError(f"`hold` has ended with {self.process.wait()} before the event {name}")

    def release(self):
        self.write("release")
        self.expect("released")
        assert self.process.wait() == 0


class Sandbox:
    emulator = "MINISTACK"

    def setUp(self):
        self.folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        url = urlsplit(os.environ[f"LEASELOCK_TEST_{self.emulator}"])
        self.url = url._replace(path=f"{url.path.rstrip('/')}/t-{uuid.uuid4().hex}")
        self.env = {name: value for name, value in os.environ.items() if not name.startswith(("AWS_", "LEASELOCK_"))}
        self.env["LEASELOCK_STORE"] = urlunsplit(self.url)

    def leaselock(self, system, line, code=0):
        command = [*system, *shlex.split(line)]
        options = {"env": self.env, "cwd": self.folder, "timeout": PATIENCE, "stdin": subprocess.DEVNULL}
        result = subprocess.run(command, capture_output=True, text=True, check=False, **options)
        self.assertEqual(result.returncode, code, result.stderr)
        return result

    def hold(self, system, line):
        command = [*system, "hold", "--quiet", *shlex.split(line)]
        process = subprocess.Popen(command, env=self.env, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        self.enterContext(process)
        self.addCleanup(process.kill)

        # Killing the process closes its output, so a test that would otherwise wait forever fails.
        limit = threading.Timer(PATIENCE, process.kill)
        limit.start()
        self.addCleanup(limit.cancel)
        return Hold(process)

    def show(self, name):
        return json.loads(self.leaselock(LINUX, f"show --json {name}").stdout)

    def await_waiter(self, name):
        wait_for("a waiter", lambda: self.show(name)["waiters"])


class Contention(Sandbox):
    def test_each_system_waits_for_the_other(self):
        for first, second in [(LINUX, WINDOWS), (WINDOWS, LINUX)]:
            holder = self.hold(first, "a")
            token = holder.expect("held")["token"]
            self.hold(second, "--no-wait a").expect("busy")
            waiter = self.hold(second, "--fair a")
            self.await_waiter("a")

            holder.release()

            self.assertGreater(waiter.expect("held")["token"], token)
            waiter.release()

    def test_each_system_takes_over_from_a_killed_holder_of_the_other(self):
        for first, second in [(LINUX, WINDOWS), (WINDOWS, LINUX)]:
            holder = self.hold(first, "--ttl 10s a")
            token = holder.expect("held")["token"]
            holder.process.kill()

            successor = self.hold(second, "a")
            held = successor.expect("held")
            self.assertEqual(held["previous"], "expired")
            self.assertGreater(held["token"], token)
            successor.release()

    def test_processes_of_both_systems_exclude_each_other(self):
        tokens = []
        inside = threading.Lock()

        def work(system):
            for _ in range(4):
                hold = self.hold(system, "a")
                token = hold.expect("held")["token"]
                self.assertTrue(inside.acquire(blocking=False), "two processes hold the lock")
                tokens.append(token)
                # Confirming takes a request, which gives us time to detect a second holder.
                hold.write("confirm")
                hold.expect("confirmed")
                inside.release()
                hold.release()

        with ThreadPoolExecutor(4) as pool:
            list(pool.map(work, [LINUX, WINDOWS, LINUX, WINDOWS]))

        self.assertEqual(len(tokens), 16)
        self.assertEqual(tokens, sorted(set(tokens)))


class ContentionOnS3(Contention, unittest.TestCase):
    emulator = "MINISTACK"


class ContentionOnAzure(Contention, unittest.TestCase):
    emulator = "AZURITE"


class Command(Sandbox, unittest.TestCase):
    def test_what_needs_unix_says_so(self):
        for line in ["run a -- cmd", "elect a -- cmd", "each a -- cmd"]:
            self.assertIn("leaselock hold", self.leaselock(WINDOWS, line, 64).stderr)
        self.assertIn("needs Unix", self.leaselock(WINDOWS, "hold --dead-if check a", 64).stderr)
        self.assertIn("on Windows", self.leaselock(WINDOWS, "--store file:///C:/locks ls", 64).stderr)

        del self.env["LEASELOCK_STORE"]
        self.assertIn("no store is set", self.leaselock(WINDOWS, "ls", 78).stderr)

    def test_lease_is_renewed_until_it_is_broken(self):
        hold = self.hold(WINDOWS, "--ttl 10s --deadlines --owner ana a")
        held = hold.expect("held")
        self.assertGreater(hold.expect("renewed")["deadline"], held["deadline"])
        self.assertIn("ana (", self.leaselock(WINDOWS, "ls").stdout)
        self.assertTrue(self.show("a")["holders"][0]["owner"]["host"])
        hold.process.kill()

        hold = self.hold(WINDOWS, "b")
        hold.expect("held")
        self.leaselock(WINDOWS, "break --force b")
        hold.write("confirm")
        self.assertEqual(hold.expect("lost")["reason"], "broken")

    def test_closed_input_abandons_the_lease(self):
        hold = self.hold(WINDOWS, "--ttl 1h a")
        hold.expect("held")

        hold.process.stdin.close()

        self.assertEqual(hold.expect("lost")["reason"], "abandoned")
        self.assertEqual(hold.process.wait(), 120)
        self.assertEqual(self.show("a")["state"], "held")

    def test_ctrl_c_ends_a_wait_and_withdraws_its_ticket(self):
        holder = self.hold(LINUX, "a")
        holder.expect("held")
        waiter = self.hold(WINDOWS, "--fair a")
        self.await_waiter("a")

        # Wine delivers this signal as Ctrl-C.
        waiter.process.send_signal(signal.SIGINT)

        self.assertEqual(waiter.process.wait(), 130)
        self.assertEqual(self.show("a")["waiters"], [])

    def test_linux_gets_the_result_of_work_on_windows(self):
        hold = self.hold(WINDOWS, "--once job")
        hold.expect("held")
        hold.write('finish {"name":"Zoë"}')
        hold.expect("finished")

        self.assertEqual(self.hold(LINUX, "--once job").expect("done")["result"], {"name": "Zoë"})

    def test_handle_passes_a_lease_between_commands(self):
        self.leaselock(WINDOWS, "acquire --ttl 1h --handle a.json a")
        self.leaselock(WINDOWS, "renew --handle a.json")
        self.assertEqual(self.show("a")["state"], "held")

        self.leaselock(WINDOWS, "release --handle a.json")

        self.assertIn("succeeded", self.leaselock(WINDOWS, "history a").stdout)
        self.assertEqual(list(self.folder.iterdir()), [])

    def test_doctor_accepts_the_store(self):
        self.leaselock(WINDOWS, "doctor")

    def test_escape_agrees_with_linux(self):
        self.env["LC_ALL"] = "C.UTF-8"
        line = "escape 'Zoë 日本/#'"
        self.assertEqual(self.leaselock(WINDOWS, line).stdout, self.leaselock(LINUX, line).stdout)

    def test_closed_port_is_recognised(self):
        url = "s3://locks?aws_endpoint=http://127.0.0.1:9&allow_http=true&skip_signature=true"
        self.assertIn("nothing listens there", self.leaselock(WINDOWS, f"--store {url} show a", 69).stderr)

    def test_keys_come_from_a_program_and_variables_have_no_case(self):
        hold = self.hold(LINUX, "a")
        hold.expect("held")
        options = dict(parse_qsl(self.url.query))
        keys = {
            "AccessKeyId": options.pop("aws_access_key_id"),
            "SecretAccessKey": options.pop("aws_secret_access_key"),
        }
        (self.folder / "keys.json").write_text(json.dumps({"Version": 1, **keys}))
        program = f"cmd /c type {windows_path(self.folder / 'keys.json')}"
        (self.folder / "config").write_text(f"[default]\r\ncredential_process = {program}\r\n")
        self.env["AWS_CONFIG_FILE"] = windows_path(self.folder / "config")
        self.env["Aws_Endpoint_Url"] = options.pop("aws_endpoint")
        self.env["LEASELOCK_STORE"] = urlunsplit(self.url._replace(query=urlencode(options)))

        info = json.loads(self.leaselock(WINDOWS, "show --json a").stdout)

        self.assertEqual(info["state"], "held")

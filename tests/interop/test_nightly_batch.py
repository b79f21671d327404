"""Tests docs/recipes/nightly-batch.sh over several simulated nights.

The recipe's commands run against a directory store, with a shifted clock to skip from day to day.
"""

import json
import os
import re
import unittest
from datetime import UTC, datetime, timedelta

import pytest

from checks import ROOT, changed
from shifted_clock import ShiftedClock

HEADER, NIGHTLY = (ROOT / "docs/recipes/nightly-batch.sh").read_text().strip().split("\n\n")
[PRUNE] = re.findall(r"leaselock prune .*", HEADER)


class Nights(unittest.TestCase):
    @pytest.fixture(autouse=True)
    def prepare(self, host):
        """Sets up one machine that runs the processes of all hosts."""
        self.machine, self.folder = host, host.folder
        self.clock = ShiftedClock(self.folder / "clock")
        self.machine.env |= self.clock.environment
        now = datetime.now(UTC)
        first_night = now.replace(hour=0, minute=5) + timedelta(days=1)
        self.clock.skip(first_night - now)
        self.first_period = first_night.strftime("%Y-%m-%dT00:00:00+00:00")

    def host(self, name, work='[ ! -e "bad-$1" ]'):
        """Creates and returns a host's working directory, containing the two programs that the recipe calls."""
        host = self.folder / name
        host.mkdir()
        programs = {"make-list": "seq 3; [ ! -e bad-list ]", "load.sh": f'echo "$1" >>../loaded; {work}'}
        for program, code in programs.items():
            (host / program).write_text(f"#!/bin/sh\n{code}\n")
            (host / program).chmod(0o755)
        return host

    def start(self, host, line):
        return self.machine.start("env", "--chdir", host, "sh", "-c", f"exec {line}")

    def finish(self, job, code):
        self.assertEqual(job.code(), code, job.output())
        return job.printed()

    def expect(self, host, line, code, items=""):
        """Runs a command, checks that it exits with `code` and loads exactly `items`, and returns its output."""
        output = self.finish(self.start(host, line), code)
        self.assertEqual(self.take_loaded(), items)
        return output

    def take_loaded(self):
        log = self.folder / "loaded"
        items = log.read_text().split() if log.exists() else []
        log.write_text("")
        return "".join(sorted(items))

    def test_repair_in_the_evening_runs_one_item_and_does_not_cost_the_next_night(self):
        host = self.host("a")
        (host / "bad-2").touch()
        self.expect(host, NIGHTLY, 123, "123")
        self.expect(host, "leaselock status", 1)

        self.clock.skip(timedelta(hours=17))
        (host / "bad-2").unlink()
        self.expect(host, NIGHTLY, 0, "2")
        self.expect(host, "leaselock status", 0)
        self.clock.skip(timedelta(hours=7))
        self.expect(host, NIGHTLY, 0, "123")

    def test_list_that_fails_fails_the_job(self):
        host = self.host("a")
        (host / "bad-list").touch()
        self.expect(host, NIGHTLY, 1)
        self.assertIn("failing", self.expect(host, "leaselock status", 1))

    def test_night_with_a_short_list_is_completed_once_its_job_is_forgotten(self):
        host = self.host("a")
        (host / "make-list").write_text("#!/bin/sh\nseq 2\n")
        self.expect(host, NIGHTLY, 0, "12")

        (host / "make-list").write_text("#!/bin/sh\nseq 3\n")
        self.expect(host, NIGHTLY, 0)
        self.expect(host, "leaselock forget --force nightly", 0)
        self.expect(host, NIGHTLY, 0, "3")

    def test_hosts_with_job_names_of_their_own_work_at_once(self):
        work = "touch began; until [ -e ../a/began ] && [ -e ../b/began ]; do sleep 0.1; done"
        calls = [self.start(self.host(name, work), NIGHTLY.replace("nightly", f"nightly/{name}")) for name in "ab"]
        for call in calls:
            self.finish(call, 0)
        self.assertEqual(self.take_loaded(), "123")

    def test_call_without_the_store_loads_nothing(self):
        del self.machine.env["LEASELOCK_STORE"]
        host = self.host("a")
        self.expect(host, NIGHTLY, 78)

    def test_item_that_hangs_does_not_block_the_next_call(self):
        host = self.host("a", "[ -e hung ] || { touch hung; exec sleep 600; }")
        (host / "make-list").write_text("#!/bin/sh\necho 1\n")
        self.expect(host, changed(NIGHTLY, "8h", "10s"), 120, "1")
        self.expect(host, NIGHTLY, 0, "1")

    def test_job_writes_no_file_that_hosts_in_one_folder_would_share(self):
        host = self.host("a")
        self.expect(host, NIGHTLY, 0, "123")
        self.assertEqual(sorted(os.listdir(host)), ["load.sh", "make-list"])

    def test_night_is_repeated_only_if_its_batch_is_forgotten_with_its_job(self):
        host = self.host("a")
        self.expect(host, NIGHTLY, 0, "123")
        self.assertIn(f" {self.first_period} to ", self.expect(host, "leaselock show nightly", 0))
        self.expect(host, "leaselock forget --force nightly", 0)
        self.expect(host, NIGHTLY, 0)
        self.expect(host, f"leaselock forget --max-keys 4 import/{self.first_period} nightly", 0)
        self.expect(host, NIGHTLY, 0, "123")

    def test_old_night_is_repaired_and_at_last_pruned(self):
        host = self.host("a")
        (host / "bad-2").touch()
        (host / "bad-3").touch()
        self.expect(host, NIGHTLY, 123, "123")
        (host / "old-list").write_text("1\n2\n3\n")

        self.clock.skip(timedelta(days=29))
        self.expect(host, PRUNE, 0)
        (host / "bad-2").unlink()
        repair = f"leaselock each --retention 30d import/{self.first_period} -- ./load.sh <old-list"
        self.expect(host, repair, 123, "23")

        self.clock.skip(timedelta(days=31))
        self.expect(host, PRUNE, 0)
        left = json.loads(self.expect(host, f"{PRUNE} --json", 0))
        self.assertEqual(left["kept"], {"result_forever": 1})

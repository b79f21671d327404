"""Tests the script in "Rerun a list from which items leave" in docs/tools/each.md, which uses one prefix per day."""

import os
import shutil
import signal
from datetime import UTC, datetime, timedelta

import pytest
from markdown_blocks import blocks_tested_by

from checks import lines
from shifted_clock import ShiftedClock

(SCRIPT,) = (block.code for block in blocks_tested_by(__file__, "tools/each.md"))

LOAD = """\
#!/bin/sh
touch "began-${1#in/}"
while [ -e "slow-${1#in/}" ]; do sleep 0.1; done
[ ! -e "bad-${1#in/}" ] && echo "${1#in/}" >>loaded
"""


class Inbox:
    """The `in` directory and `load.sh` script that the page refers to."""

    def __init__(self, host):
        self.host, self.folder = host, host.folder
        (self.folder / "in").mkdir()
        (self.folder / "load.sh").write_text(LOAD)
        (self.folder / "load.sh").chmod(0o755)

    def deliver(self, *names):
        for name in names:
            path = self.folder / "in" / name
            path.parent.mkdir(exist_ok=True)
            path.touch()

    def start(self):
        return self.host.start("bash", "-c", SCRIPT)

    def start_until_stuck_in(self, name):
        (self.folder / f"slow-{name}").touch()
        return self.start().runs_until(f"the load of {name}", (self.folder / f"began-{name}").exists)

    def rerun(self, code=0):
        """Runs the script, and returns a sorted list of the files loaded since the previous call."""
        job = self.start()
        assert job.code() == code, job.output()
        loaded = lines(self.folder / "loaded")
        (self.folder / "loaded").write_text("")
        return sorted(loaded)


@pytest.fixture
def inbox(host):
    return Inbox(host)


@pytest.fixture
def clock(host):
    clock = ShiftedClock(host.folder / "clock")
    host.env |= clock.environment | {"TZ": "UTC"}
    return clock


def test_midnight_repeats_no_file_and_a_late_one_is_loaded(inbox, clock):
    now = datetime.now(UTC)
    evening = now.replace(hour=23, minute=0) + timedelta(days=1)
    today, tomorrow = evening.date(), evening.date() + timedelta(days=1)
    clock.skip(evening - now)
    inbox.deliver(f"{today}-a.csv")
    assert inbox.rerun() == [f"{today}-a.csv"]

    clock.skip(timedelta(hours=2))
    inbox.deliver(f"{today}-b c.csv", f"{tomorrow}-a.csv")
    assert inbox.rerun() == [f"{today}-b c.csv", f"{tomorrow}-a.csv"]

    # Long after the first day's files were removed, one of them is redelivered along with a new one.
    for path in inbox.folder.glob(f"in/{today}*"):
        path.unlink()
    clock.skip(timedelta(days=40))
    assert inbox.rerun() == []
    inbox.deliver(f"{today}-a.csv", f"{today}-late.csv")
    assert inbox.rerun() == [f"{today}-late.csv"]


def test_file_is_loaded_only_when_its_delivery_has_renamed_it(inbox):
    inbox.deliver("2027-01-04-a.csv")
    # The first two are rsync's temporary names. It uses the second with --delay-updates.
    temporary = [".2027-01-04-b.csv.SpjKbj", ".~tmp~/2027-01-04-b.csv", "2027-01-04-b.csv.part", "._2027-01-04-b.csv"]
    inbox.deliver(*temporary)
    assert inbox.rerun() == ["2027-01-04-a.csv"]

    (inbox.folder / "in" / temporary[0]).rename(inbox.folder / "in/2027-01-04-b.csv")
    assert inbox.rerun() == ["2027-01-04-b.csv"]


def test_bad_file_fails_the_script_and_keeps_no_other_day_waiting(inbox):
    inbox.deliver("2027-01-03.csv", "2027-01-04.csv", "2027-01-05.csv")
    (inbox.folder / "bad-2027-01-04.csv").touch()
    assert inbox.rerun(code=123) == ["2027-01-03.csv", "2027-01-05.csv"]

    (inbox.folder / "bad-2027-01-04.csv").unlink()
    assert inbox.rerun() == ["2027-01-04.csv"]


def test_ctrl_c_begins_no_further_day(inbox):
    inbox.deliver("2027-01-03.csv", "2027-01-04.csv")
    job = inbox.start_until_stuck_in("2027-01-04.csv")
    os.killpg(job.pid, signal.SIGINT)

    assert job.code() != 0
    assert not (inbox.folder / "began-2027-01-03.csv").exists()


def test_missing_directory_is_not_taken_for_an_empty_one(inbox):
    assert inbox.rerun() == []
    shutil.rmtree(inbox.folder / "in")
    assert inbox.rerun(code=1) == []


def test_day_whose_files_leave_during_a_scheduled_job_does_not_fail_it(inbox):
    inbox.deliver("2027-01-03.csv", "2027-01-04.csv")
    (inbox.folder / "slow-2027-01-04.csv").touch()
    job = inbox.host.start("leaselock", "run", "--once-per", "1h", "poll", "--", "bash", "-c", SCRIPT)
    job.runs_until("the later day", (inbox.folder / "began-2027-01-04.csv").exists)

    (inbox.folder / "in/2027-01-03.csv").unlink()
    (inbox.folder / "slow-2027-01-04.csv").unlink()
    assert job.code() == 0, job.output()


def test_call_without_the_store_loads_nothing(inbox):
    inbox.deliver("2027-01-04.csv")
    del inbox.host.env["LEASELOCK_STORE"]
    assert inbox.rerun(code=78) == []


def test_run_that_overlaps_a_stuck_one_loads_the_other_days_and_ends_as_incomplete(inbox):
    inbox.deliver("2027-01-04.csv")
    first = inbox.start_until_stuck_in("2027-01-04.csv")
    # The older day is processed after the stuck one, and its success must not overwrite exit code 75.
    inbox.deliver("2027-01-03.csv", "2027-01-05.csv")
    assert inbox.rerun(code=75) == ["2027-01-03.csv", "2027-01-05.csv"]

    (inbox.folder / "slow-2027-01-04.csv").unlink()
    assert first.code() == 0
    assert inbox.rerun() == ["2027-01-04.csv"]


@pytest.mark.parametrize("bad", ["2027-01-03.csv", "2027-01-04-b.csv", "2027-01-05.csv"])
def test_stuck_file_hides_no_failure(inbox, bad):
    inbox.deliver("2027-01-04.csv")
    inbox.start_until_stuck_in("2027-01-04.csv")
    inbox.deliver(bad)
    (inbox.folder / f"bad-{bad}").touch()
    assert inbox.rerun(code=123) == []


def test_file_of_a_killed_run_is_loaded_on_a_later_day(inbox, clock):
    inbox.deliver("2027-01-04-a.csv")
    inbox.start_until_stuck_in("2027-01-04-a.csv")
    inbox.host.die()

    (inbox.folder / "slow-2027-01-04-a.csv").unlink()
    clock.skip(timedelta(days=3))
    assert inbox.rerun() == ["2027-01-04-a.csv"]

"""Compares our periods with the times at which Debian's cron and systemd fire on daylight saving transitions.

`./test schedulers` builds examples/periods.rs and unpacks Debian's cron package.
"""

import os
import re
import subprocess
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from zoneinfo import ZoneInfo

import pytest

from checks import LEASELOCK, PATIENCE, ROOT

PERIODS = LEASELOCK.parent / "examples/periods"
CRON = ROOT / "target/cron"
HOUR = 3600

#: Maps each cron expression to its systemd equivalent, or to None if we don't test it with systemd.
EXPRESSIONS = {
    "0 0 * * *": "00:00",
    "30 0 * * *": "00:30",
    "30 1 * * *": "01:30",
    "45 1 * * *": "01:45",
    "0 2 * * *": "02:00",
    "15 2 * * *": "02:15",
    "30 2 * * *": "02:30",
    "0 3 * * *": "03:00",
    "0 12 * * *": "12:00",
    "30 23 * * *": "23:30",
    "30 2 * * 0": "Sun 02:30",
    "0 12 * * 0": "Sun 12:00",
    "30 1,2,3 * * *": "01,02,03:30",
    "0 2,3 * * *": "02,03:00",
    "*/20 2 * * *": "02:00/20",
    "0 */2 * * *": None,
    "0 * * * *": "*:00",
    "30 * * * *": "*:30",
    "45 0-23 * * *": "00..23:45",
    "0 12 */2 * 0": None,
}
#: More firings than any expression has in one night.
FIRINGS = 25


@dataclass(frozen=True)
class Night:
    """The span from the evening before a clock change until after the following noon. Times are Unix timestamps."""

    zone: str
    change: int

    @property
    def start(self):
        # No expression fires at this minute, so it doesn't matter whether a scheduler treats the start as inclusive.
        return self.change - 4 * HOUR - 300

    @property
    def end(self):
        return self.change + 14 * HOUR + 300

    def local(self, time):
        return datetime.fromtimestamp(time, ZoneInfo(self.zone))


def seconds(text):
    return int(datetime.fromisoformat(text).timestamp())


# These dates are in the past, so every version of the time zone database agrees on them.
BERLIN_FORWARD = Night("Europe/Berlin", seconds("2024-03-31T03:00+02:00"))
BERLIN_BACK = Night("Europe/Berlin", seconds("2024-10-27T02:00+01:00"))
NEW_YORK_FORWARD = Night("America/New_York", seconds("2024-03-10T03:00-04:00"))
NEW_YORK_BACK = Night("America/New_York", seconds("2024-11-03T01:00-05:00"))
LORD_HOWE_FORWARD = Night("Australia/Lord_Howe", seconds("2024-10-06T02:30+11:00"))
LORD_HOWE_BACK = Night("Australia/Lord_Howe", seconds("2024-04-07T01:30+10:30"))
SANTIAGO_FORWARD = Night("America/Santiago", seconds("2024-09-08T01:00-03:00"))
SANTIAGO_BACK = Night("America/Santiago", seconds("2024-04-06T23:00-04:00"))
NIGHTS = [
    *(BERLIN_FORWARD, NEW_YORK_FORWARD, LORD_HOWE_FORWARD, SANTIAGO_FORWARD),
    *(BERLIN_BACK, NEW_YORK_BACK, LORD_HOWE_BACK, SANTIAGO_BACK),
]


def output(*command, **variables):
    environment = os.environ | variables
    return subprocess.run(
        command, env=environment, check=True, stdout=subprocess.PIPE, text=True, timeout=PATIENCE
    ).stdout


def by_expression(text):
    """Parses lines that each contain an expression's index and a time, and groups the times by expression."""
    pairs = [tuple(map(int, line.split())) for line in text.splitlines()]
    return {
        expression: sorted(time for at, time in pairs if at == index) for index, expression in enumerate(EXPRESSIONS)
    }


def debian_version(packages, name):
    return output("dpkg-deb", "--field", next(packages.glob(f"{name}_*.deb")), "Version").strip()


class Cron:
    """The real cron daemon. It gets a private /etc, /run and spool directory, so it never sees the host's crontabs."""

    name = "Debian's cron"
    IN_NAMESPACE = """
        mount --bind "$1/etc" /etc
        mount -t tmpfs none /var/spool
        mkdir -p /var/spool/cron/crontabs
        mount --bind "$1/run" /run
        LD_PRELOAD=$1/clock.so exec "$2" -f -L 0
    """

    def __init__(self, packages, folder):
        self.version = debian_version(packages, "cron")
        self.program, self.folder = packages / "usr/sbin/cron", folder
        output("cc", "-shared", "-fPIC", "-o", folder / "clock.so", Path(__file__).with_name("stepped_clock.c"))
        for name in ("etc/pam.d", "etc/cron.d", "run"):
            (folder / name).mkdir(parents=True)
        jobs = (
            f"{expression} root read now </run/now; echo {index} $now >>/run/fired\n"
            for index, expression in enumerate(EXPRESSIONS)
        )
        files = {
            "crontab": "".join(jobs),
            "passwd": "root:x:0:0::/:/bin/sh\n",
            "group": "root:x:0:\n",
            "pam.d/cron": "".join(f"{kind} required pam_permit.so\n" for kind in ("auth", "account", "session")),
            "pam.d/other": "",
        }
        for name, text in files.items():
            (folder / "etc" / name).write_text(text)
            # cron ignores group-writable crontabs.
            (folder / "etc" / name).chmod(0o644)

    def firings(self, night):
        fired = self.folder / "run/fired"
        fired.write_text("")
        unshare = ["unshare", "--mount", "--map-root-user"]
        clock = {"STEPPED_CLOCK_START": str(night.start), "STEPPED_CLOCK_END": str(night.end)}
        output(*unshare, "sh", "-ec", self.IN_NAMESPACE, "sh", self.folder, self.program, TZ=night.zone, **clock)
        return by_expression(fired.read_text())


class Systemd:
    name = "systemd"

    def __init__(self):
        self.version = output("systemd-analyze", "--version").split()[1]

    def firings(self, night):
        return {expression: self.times(night, calendar) for expression, calendar in EXPRESSIONS.items() if calendar}

    def times(self, night, calendar):
        options = [f"--base-time=@{night.start}", f"--iterations={FIRINGS}"]
        text = output("systemd-analyze", "calendar", *options, f"{calendar} {night.zone}", TZ="UTC", LC_ALL="C")
        times = [seconds(f"{time}Z") for time in re.findall(r"(\d{4}-\d\d-\d\d \d\d:\d\d:\d\d) UTC", text)]
        assert times and times[-1] >= night.end, text
        return [time for time in times if time < night.end]


def periods(night, expression):
    """Returns our periods for the night, as ranges of Unix timestamps."""
    limits = [datetime.fromtimestamp(time, UTC).isoformat() for time in (night.start, night.end)]
    lines = output(PERIODS, expression, night.zone, *limits).splitlines()
    return [range(*map(seconds, line.split(" to "))) for line in lines]


def check_firings(name, night, expression, times, ours):
    """Checks that each firing falls in the first minute of a period.

    Two firings can share a period: when the clocks skip a scheduled time, cron fires for it and for the next scheduled
    time in the same minute.
    """
    for time in times:
        (period,) = (period for period in ours if time in period)
        what = f"{name} fires {expression!r} at {night.local(time)}, in the period from {night.local(period.start)}"
        assert time - period.start < 60, f"{what}, which is not its own"


@pytest.fixture(scope="module")
def ours():
    return {night: {expression: periods(night, expression) for expression in EXPRESSIONS} for night in NIGHTS}


def check_all_nights(scheduler, ours):
    """Checks the scheduler on every night, and returns each night's firings."""
    name = f"{scheduler.name} {scheduler.version}"
    firings = {night: scheduler.firings(night) for night in NIGHTS}
    for night in NIGHTS:
        assert len(firings[night]["30 * * * *"]) >= 17, f"{name} has hardly fired: {firings[night]}"
        for expression, times in firings[night].items():
            check_firings(name, night, expression, times, ours[night][expression])
    return firings


def test_systemd(ours):
    check_all_nights(Systemd(), ours)


def test_cron(ours, tmp_path):
    firings = check_all_nights(Cron(CRON, tmp_path), ours)[NEW_YORK_FORWARD]
    # schedules.md says that cron requires both day fields to match if one is a step. 10 March is a Sunday, but not an
    # odd-numbered day.
    assert firings["0 12 * * 0"] and not firings["0 12 */2 * 0"], firings

"""Runs the programs of cursor_pipeline.md on two hosts and a MinIO bucket, with the repairs of schedules.md.

The invariant is that whenever `status` is green and nothing is running, every night matches its source. A shifted clock
skips from night to night, and past a dead host's leases. Faults strike at a chosen step or write, never after a delay.

Set NIGHTLY_SEED to try another order of faults and repairs.
"""

import json
import os
import random
import re
import signal
import sys
from collections import Counter
from datetime import datetime, timedelta
from pathlib import Path

import pytest
from markdown_blocks import blocks_of

from checks import ROOT, changed, expect
from cursor_warehouse import FILES, WATERMARK, Warehouse
from host import Host
from shifted_bucket import ShiftedBucket
from trap import Trap

SEED = os.environ.get("NIGHTLY_SEED", "1")


def files_of(page: Path) -> dict[str, str]:
    return {block.argument: block.code for block in blocks_of(page) if block.directive == "file"}


SCHEDULES, EACH = ROOT / "docs/reference/schedules.md", ROOT / "docs/tools/each.md"
SCRIPTS = files_of(Path(__file__).with_name("cursor_pipeline.md"))
[CRON_COMMAND] = re.findall(r"(?m)^0 \* \* \* \* (.*)", SCRIPTS.pop("crontab"))
NIGHTLY_PY = SCRIPTS.pop("nightly.py")
#: What the version "steps" takes from today's manual.
STEP_SCRIPTS = {"load.sh": files_of(SCHEDULES)["load.sh"], "build.sh": files_of(EACH)["build.sh"]}
REPAIRS = SCHEDULES.read_text().partition("### Repair")[2]
TABLE = "\n".join(line.split("|")[2] for line in REPAIRS.splitlines() if line.startswith("| "))
_, SHOW_NIGHTS, SHOW_NIGHT, REDO, RELOAD, START_FROM_WATERMARK, GIVE_UP = re.findall(r"`(.*?)`", TABLE)
[REDO_STEPS] = re.findall(r"`leaselock (forget steps/.*)`", EACH.read_text())
#: The dates in those commands.
DATES = re.compile(r"2027-01-0(5|\{5,6\})")

HOUR = timedelta(hours=1)
DAY = timedelta(days=1)


class Pipeline:
    """One version of the pipeline: "shell", "python", or "steps" for the shell with a folder for each night."""

    def __init__(self, site, version, nightly_py=NIGHTLY_PY):
        self.version = version
        self.trap = Trap()
        #: How often each situation has arisen.
        self.seen = Counter()
        self.given_up = set()
        self.undelivered = []
        self.warehouse = Warehouse(site, self.on_event)
        self.bucket = ShiftedBucket(site, self.on_write)

        # The first run already has a night to catch up on.
        self.nights = [f"{self.bucket.now():%F}"]
        self.warehouse.deliver(self.tonight)
        variables = self.bucket.environment | {"API": self.warehouse.url, "FIRST_NIGHT": self.tonight}
        variables["PYTHONPATH"] = os.environ.get("PYTHONPATH", "")
        self.hosts = self.a, self.b = [Host(site, name, variables) for name in "ab"]
        self.operator = Host(site, "operator", variables)
        self.install(site.folder / "lake", nightly_py)

        self.next_night()
        self.type_in(START_FROM_WATERMARK)
        self.recover()
        assert min(self.warehouse.loaded["orders"]) == WATERMARK + 1, "the load has not started at the watermark"

    def install(self, lake, nightly_py):
        lake.mkdir()
        files = FILES | SCRIPTS | {"nightly.py": nightly_py}
        if self.version == "steps":
            files |= STEP_SCRIPTS
        for host in self.hosts:
            (host.folder / "lake").symlink_to(lake)
            for name, text in files.items():
                (host.folder / name).write_text(text)
                (host.folder / name).chmod(0o755)

    def on_event(self, event):
        self.seen[event] += 1
        self.trap.on_event(event)

    def on_write(self, path):
        # Skip the store check and the rate limit, whose many writes would crowd out the others.
        is_of_the_pipeline = re.search(r"/locks/(nightly|load|sales|steps)", path)
        self.on_event("write" if is_of_the_pipeline else "other write")

    # --- time and cron ---

    @property
    def tonight(self):
        return self.nights[-1]

    def next_night(self, has_data=True):
        """Skips to 00:05. Data that is late arrives with the next night's."""
        start = datetime.fromisoformat(f"{self.tonight}T00:05Z") + DAY
        self.bucket.skip(start - self.bucket.now())
        self.nights.append(f"{start:%F}")
        for night in self.undelivered:
            self.warehouse.deliver(night)
        self.undelivered = [] if has_data else [self.tonight]
        if has_data:
            self.warehouse.deliver(self.tonight)

    def next_hour(self):
        self.bucket.skip(HOUR)

    def start_cron(self, host):
        if self.version == "python":
            return host.start(sys.executable, "nightly.py")
        return host.start("sh", "-c", CRON_COMMAND)

    def cron(self, *hosts):
        """Makes cron's call on these hosts, or on both at once. Returns whether all the calls succeeded."""
        jobs = [self.start_cron(host) for host in hosts or self.hosts]
        codes = [job.code() for job in jobs]
        return not any(codes)

    def kill(self, host, start, event, count=1):
        """Calls `start`, and cuts the power of `host` at an event of the job that it returns."""
        self.trap = Trap(event, host.die, count)
        job = start()
        job.code()
        assert self.trap.has_sprung(), f"the job has ended before {event} {count}: {job.output()}"
        expect(job.returncode, -signal.SIGKILL, "the end of the job")
        self.trap = Trap()

    def recover(self, *hosts):
        """Lets cron run, which must build every night that can be built."""
        unbuildable = {*self.warehouse.broken, *self.undelivered} - self.given_up
        expect(self.cron(*hosts), not unbuildable, "whether cron's calls succeeded")
        expect(set(self.wrong_nights()), unbuildable, "the nights that don't match their source")
        expect(self.status(), "red" if unbuildable else "green", "the status")

    # --- the invariant ---

    def wrong_nights(self):
        return [
            night for night in self.nights if night not in self.given_up and not self.warehouse.matches_source(night)
        ]

    def status(self):
        """Returns "red", "running" or "green", and checks the invariant."""
        status = self.operator.start("leaselock", "status", "--json")
        assert status.code() in (0, 1), status.output()
        jobs = [json.loads(line) for line in status.printed().splitlines()]
        wrong = self.wrong_nights()
        if status.returncode == 1:
            self.seen["red with a wrong night"] += bool(wrong)
            return "red"
        if any(job["health"] != "ok" for job in jobs):
            return "running"

        # `status` gives cron an hour to start the night.
        excused = [self.tonight] if self.bucket.now().hour == 0 else []
        assert wrong in ([], excused), f"status is green, but these nights are wrong: {wrong}"
        self.seen["green"] += 1
        return "green"

    # --- repairs ---

    def show(self, name):
        return json.loads(self.operator.run("leaselock", "show", "--json", name))

    def arguments(self, command, nights):
        """Adapts one of the page's commands to `nights`. As `forget` demands, leaves out those that never started."""
        names = self.operator.run("leaselock", "ls", "--names").split() if nights else []
        words = []
        for word in command.split():
            if DATES.search(word):
                wanted = [DATES.sub(night, word) for night in nights]
                words += [start for start in wanted if any(name.startswith(start) for name in names)]
            else:
                words.append(word)
        # This replaces the confirmation at the terminal.
        return [*words, "--max-keys", "30"] if words[0] == "forget" else words

    def type_in(self, command, *nights):
        return self.operator.run("leaselock", *self.arguments(command, nights))

    def redo(self, night):
        """Changes a night's model, and repairs that night."""
        self.warehouse.models[night] += 1
        self.type_in(REDO_STEPS if self.version == "steps" else REDO, night)

    def reload_command(self, cursor):
        job = self.show("load/orders")
        # The page forbids a cursor past the job's own, which lags after a missed night or another rewind.
        cursor = min(cursor, int(job.get("done", {}).get("cursor") or job["cursor"]))
        command = changed(RELOAD, "100", str(cursor))
        return changed(command, "sales/", "steps/2027-01-05/ sales/") if self.version == "steps" else command

    def reload(self, nights, is_killed=False):
        """Corrects some nights' orders at the vendor, and repairs those nights."""
        cursor = self.warehouse.correct_orders(nights)
        if is_killed:
            arguments = self.arguments(self.reload_command(cursor), nights)
            self.kill(self.operator, lambda: self.operator.start("leaselock", *arguments), "write")
            # Cron starts before the repair is repeated, and may build on old rows. The invariant doesn't hold here.
            self.cron(self.a)
        self.type_in(self.reload_command(cursor), *nights)

    def give_up(self, night):
        self.type_in(GIVE_UP, night)
        self.given_up.add(night)


KILLS = ["upsert", "stage", "mart", "publish", "write", "write"]
FAULTS = [*KILLS, "missed", "late data", "broken", "given up"]
REPAIRS = ["redo"] * 3 + ["reload"] * 4 + ["killed reload"] * 2 + [None]
#: Whether cron gets another call in after the repair. If not, the next night's fault strikes the pending repair.
RECOVERIES = [True] * 6 + [False] * 4
#: Every night has at least this many writes: three for each of the three jobs, and two for the night's key.
WRITES_PER_NIGHT = 11


def play_fault(pipeline, dice, fault):
    pipeline.next_night(has_data=fault != "late data")
    pipeline.warehouse.broken = pipeline.given_up | ({pipeline.tonight} if fault in ("broken", "given up") else set())
    host = dice.choice(pipeline.hosts)
    if fault in KILLS:
        count = dice.randint(1, WRITES_PER_NIGHT) if fault == "write" else 1
        pipeline.kill(host, lambda: pipeline.start_cron(host), fault, count)
    elif fault != "missed":
        pipeline.recover(host)
    if fault == "given up":
        pipeline.give_up(pipeline.tonight)


def play_repair(pipeline, dice, repair):
    nights = [night for night in pipeline.nights if night not in [*pipeline.given_up, *pipeline.undelivered]]
    if repair == "redo":
        pipeline.redo(dice.choice([night for night in nights if night in pipeline.warehouse.published]))
    else:
        pipeline.reload(nights[-dice.randint(1, 3) :], is_killed=repair == "killed reload")


@pytest.mark.parametrize("version", ["shell", "python", "steps"])
def test_green_status_means_that_every_night_matches_its_source(site, version):
    dice = random.Random(f"{SEED} {version}")
    pipeline = Pipeline(site, version)
    seen = pipeline.seen

    plans = (dice.sample(choices, len(choices)) for choices in (FAULTS, REPAIRS, RECOVERIES))
    for fault, repair, recovers in zip(*plans, strict=True):
        print(f"seed {SEED}, after {pipeline.tonight}: {fault=}, {repair=}, {recovers=}")
        play_fault(pipeline, dice, fault)
        pipeline.status()
        pipeline.next_hour()
        pipeline.status()
        if repair:
            seen["repair after a crash"] += pipeline.show("nightly")["state"] == "expired"
            play_repair(pipeline, dice, repair)
            expect(pipeline.status(), "red", "the status after a repair")
        if recovers:
            pipeline.recover()

    pipeline.next_night()
    pipeline.warehouse.broken = pipeline.given_up
    pipeline.recover()

    # `kill` has checked that each kill struck. The plans guarantee these numbers for every seed.
    print(seen)
    assert seen["repair after a crash"] >= 3
    assert seen["red with a wrong night"] >= 9
    assert seen["green"] >= 6
    assert seen["publish"] > len(pipeline.nights), "no night was built twice"


@pytest.mark.parametrize("version", ["shell", "python"])
def test_failed_night_stays_red_until_it_is_built(site, version):
    pipeline = Pipeline(site, version)
    pipeline.next_night()
    failed = pipeline.tonight
    pipeline.warehouse.broken.add(failed)
    pipeline.recover()

    pipeline.next_night()
    expect(pipeline.status(), "red", "the status before the next night's first call")
    pipeline.recover()
    assert pipeline.warehouse.matches_source(pipeline.tonight), "the failed night has held up a later one"
    assert re.findall(r'"(\d{4}-\d\d-\d\d)" after', pipeline.type_in(SHOW_NIGHTS)) == [failed]
    assert {"shell": "error: 500", "python": "HTTPError"}[version] in pipeline.type_in(SHOW_NIGHT, failed)

    pipeline.warehouse.broken.clear()
    expect(pipeline.status(), "red", "the status before the night is built")
    builds = pipeline.seen["publish"]
    pipeline.recover()
    expect(pipeline.seen["publish"] - builds, 1, "the nights that were built")


@pytest.mark.parametrize("version", ["shell", "python"])
def test_outage_of_one_host_stays_green(site, version):
    pipeline = Pipeline(site, version)
    # Each host does a night's work, and is then down for a whole night.
    for host in [pipeline.a, pipeline.b, pipeline.a]:
        pipeline.next_night()
        expect(pipeline.status(), "green", "the status before the night's first call")
        pipeline.recover(host)
        pipeline.bucket.skip(12 * HOUR)
        expect(pipeline.status(), "green", "the status at noon")


def overtake_paused_host(pipeline, step):
    """Pauses a host that has read tonight's orders, lets the other publish corrected ones, and resumes the first."""
    pipeline.next_night()
    paused = []

    def pause():
        paused.extend(pipeline.a.processes())
        for process in paused:
            process.suspend()

    pipeline.trap = Trap(step, pause)
    job = pipeline.start_cron(pipeline.a).runs_until(step, pipeline.trap.has_sprung)
    pipeline.next_hour()
    pipeline.reload([pipeline.tonight])
    pipeline.recover(pipeline.b)

    for process in paused:
        process.resume()
    job.code()
    return job


@pytest.mark.parametrize("checks_guard", [True, False], ids=["the page", "control"])
def test_paused_python_load_does_not_overwrite_its_successors_rows(site, checks_guard):
    pipeline = Pipeline(site, "python", NIGHTLY_PY if checks_guard else changed(NIGHTLY_PY, r"guard\.check\(\)", ""))
    overtake_paused_host(pipeline, "fetch")

    source, loaded = pipeline.warehouse.source["orders"], pipeline.warehouse.loaded["orders"]
    expect(all(row == source[number] for number, row in loaded.items()), checks_guard, "whether the rows are right")


def test_paused_python_build_does_not_overwrite_its_successors_night(site):
    pipeline = Pipeline(site, "python")
    job = overtake_paused_host(pipeline, "mart")

    assert "Lost" in job.output()
    expect(pipeline.wrong_nights(), [], "the nights that don't match their source")
    expect(pipeline.status(), "green", "the status")

"""Two hosts that run one program of docs/tasks/pipelines.md, and the check that follows each of their runs.

A shifted clock skips from hour to hour, and past a dead host's lease. Faults strike at a chosen event, never after a
delay. The events are "orders" for a page of the API, "publish" for a step of publishing a night, and "write" for a
write to the job's record or its files, once the load has begun.
"""

import json
import os
import random
import re
import signal
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from datetime import timedelta
from urllib.parse import parse_qs, urlsplit

import psutil

from checks import LEASELOCK, expect, wait_for
from host import Host, Job, Site, count_ancestors, lives
from nightly_programs import Edit, Program, Release
from nightly_source import Row, Source
from shifted_bucket import ShiftedBucket, serve
from trap import Trap

ROWS_PER_NIGHT = 3


class GreenButWrong(AssertionError):
    """`status` is green and idle after a run, but a night doesn't match the source."""


class Pipeline:
    """Starts at 07:05, with three nights of rows that the first run has built."""

    def __init__(self, site: Site, program: type[Program], seed: str = "", edits: list[Edit] | None = None) -> None:
        self.dice = random.Random(f"{seed} {program.name}")
        self.trap = Trap()
        self.has_begun_loading = False
        #: How often each event or situation has occurred.
        self.seen = Counter()
        self.source = Source(self.dice)
        self.api = serve(site, self.respond)
        self.bucket = ShiftedBucket(site, self.on_write)

        variables = self.bucket.environment | {"PYTHONPATH": os.environ.get("PYTHONPATH", "")}
        self.hosts = self.a, self.b = [Host(site, name, variables) for name in "ab"]
        self.operator = Host(site, "operator", variables)
        self.program = program(self.bucket, self.operator, edits or [])
        self.releases: list[Release] = []
        self.installed: dict[Host, Release] = {}
        #: The newest release that has asked the source for rows. Every night must have its model.
        self.live = 0
        self.install(Release())

        now = self.bucket.now()
        self.bucket.skip(now.replace(hour=7, minute=5, second=0) + timedelta(days=1) - now)
        for days in (3, 2, 1):
            self.deliver(self.night(days))
        self.recover(self.a)

    # --- events ---

    def respond(self, _method: str, path: str, _headers: object, _body: bytes) -> tuple[int, dict, bytes]:
        url = urlsplit(path)
        _, release, event = url.path.split("/")
        status, body = 200, b"[]"
        if event == "orders":
            self.has_begun_loading = True
            self.live = max(self.live, int(release))
            status = 500 if self.source.is_down else 200
            body = self.source.page(int(parse_qs(url.query)["since"][0]))
        self.on_event(event)
        return status, {}, b"" if event == "publish" else body

    def on_write(self, path: str) -> None:
        # A host that dies before it has the lock has made no run, and leaves the last hour's status.
        if self.has_begun_loading and re.search("/locks/(pipeline|sales)", path):
            self.on_event("write")

    def on_event(self, event: str) -> None:
        self.seen[event] += 1
        self.trap.on_event(event)

    # --- time and the source ---

    def night(self, days_ago: int) -> str:
        return f"{self.bucket.now() - timedelta(days=days_ago):%F}"

    def deliver(self, night: str) -> None:
        for _ in range(ROWS_PER_NIGHT):
            self.source.add(night)

    def skip(self, hours: int = 1) -> None:
        """Skips to five past a later hour. The source gets the rows of each night that ends meanwhile."""
        now = self.bucket.now()
        then = now.replace(minute=5, second=0) + timedelta(hours=hours)
        self.bucket.skip(then - now)
        for days in range((then.date() - now.date()).days, 0, -1):
            self.deliver(self.night(days))

    def old_rows(self) -> list[Row]:
        """Returns the rows that may vanish. Without last night's, the source would look late."""
        return [row for row in self.source.rows() if row.night < self.night(1)]

    def correct_a_row(self) -> None:
        self.source.correct(self.dice.choice([row for row in self.source.rows() if row.night < self.night(0)]))

    # --- deployments ---

    def install(self, release: Release, *hosts: Host) -> None:
        release = replace(release, number=len(self.releases))
        self.releases.append(release)
        for host in hosts or self.hosts:
            self.program.install(host, release)
            self.installed[host] = release

    def deploy(self, *hosts: Host, **changes: int) -> None:
        """Installs the latest release with a new BUILD and these changes, on these hosts or on both."""
        latest = self.releases[-1]
        self.install(replace(latest, **{"build": latest.build + 1} | changes), *hosts)

    def switch_to(self, program: type[Program]) -> None:
        """Deploys another program that stores its files in the same way."""
        self.program = program(self.bucket, self.operator, [])
        self.deploy()

    def new_model(self) -> int:
        return max(release.model for release in self.releases) + 1

    def reload(self) -> None:
        if self.program.reload():
            self.deploy(reload=self.releases[-1].build + 1)

    # --- runs ---

    def start(self, host: Host) -> Job:
        self.has_begun_loading = False
        api = f"{self.api}/{self.installed[host].number}"
        return host.start(*self.program.command, API=api, **self.program.variables)

    def run(self, *hosts: Host) -> str:
        """Makes cron's call on these hosts at once, and returns the status afterwards."""
        for job in [self.start(host) for host in hosts]:
            job.code()
        return self.status()

    def recover(self, *hosts: Host) -> None:
        expect(self.run(*hosts), "green", "the status")

    def next_run(self, host: Host | None = None) -> str:
        self.skip()
        return self.run(host or self.dice.choice(self.hosts))

    def start_until(self, host: Host, event: str, count: int, action: Callable[[], None]) -> Job:
        """Makes cron's call, and takes `action` while the program waits for the answer to that event."""
        self.trap = Trap(event, action, count)
        return self.start(host).runs_until(f"{event} {count}", self.trap.has_sprung)

    def kill(self, host: Host, event: str, count: int) -> None:
        def cut_power() -> None:
            # A write can be a renewal, during which the program goes on starting processes.
            while host.processes():
                host.die()

        code = self.start_until(host, event, count, cut_power).code()
        # On a busy host, the client can stop waiting for the answer to its last write, and read that it was applied.
        assert code == -signal.SIGKILL or (event, code) == ("write", 0), f"the job has ended with {code}"
        self.status()

    @contextmanager
    def paused(self, host: Host, event: str, count: int = 1) -> Iterator[None]:
        """Freezes `host` at an event of its run, skips past its lease, and lets it finish after the block."""
        frozen: list[psutil.Process] = []

        def freeze() -> None:
            # Parents first, because the CLI continues a child that it sees stop.
            for process in sorted(host.processes(), key=count_ancestors):
                with suppress(psutil.NoSuchProcess):
                    process.suspend()
                    frozen.append(process)

        job = self.start_until(host, event, count, freeze)
        self.skip()
        yield

        # The CLI would race to stop its program. Let the program win, so that only the fence is left to stop it.
        program = [process for process in frozen if lives(process) and process.exe() != str(LEASELOCK)]
        cli = [process for process in frozen if process not in program]
        for processes in (program, cli):
            for process in processes:
                with suppress(psutil.NoSuchProcess):
                    process.resume()
            wait_for("the end of the paused program", lambda: not any(map(lives, program)))
        job.code()

    # --- the invariant ---

    def status(self) -> str:
        """Returns "red", "running" or "green". Call it only after a run, since it checks the nights if it's green."""
        status = self.operator.start("leaselock", "status", "--json")
        assert status.code() in (0, 1), status.output()
        #: The job's row.
        self.job = json.loads(status.printed())
        color = "red" if status.returncode else "green" if self.job["health"] == "ok" else "running"
        self.seen[color] += 1

        if color == "green":
            expected = self.source.revenues(self.night(0), self.releases[self.live].model)
            found = {night: revenue for night, revenue in self.program.revenues().items() if revenue != 0}
            if found != expected:
                raise GreenButWrong(f"the source has {expected}, but the pipeline has published {found}")
        return color

"""Runs the scripts and repairs of docs/tasks/pipelines.md on two hosts, and checks that every row is published once.

The hosts share a directory store and the lake. A shifted clock skips from night to night, and past a dead host's leases.
"""

import json
import re
import shutil
import threading
from datetime import UTC, datetime, timedelta
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
from markdown_blocks import blocks_of, blocks_tested_by

from checks import ROOT, lines
from host import Host
from shifted_clock import ShiftedClock

PAGE = ROOT / "docs/tasks/pipelines.md"
(CRONTAB,) = (block.code.strip() for block in blocks_tested_by(__file__, "tasks/pipelines.md"))
SCRIPTS = {block.argument: block.code for block in blocks_of(PAGE) if block.directive == "file"}
RETRY, REDO_STEP, RELOAD, REDO_PAST = (
    re.findall(r"`(.*?)`", row) for row in PAGE.read_text().splitlines() if re.match(r"\| .* \| `leaselock ", row)
)
TABLES = ["orders", "customers"]
MODELS = ["mart all", "publish", "stage customers", "stage orders"]

#: The programs that the page leaves to its reader. Each calls `step` last, so a kill comes after its output is written.
PROGRAMS = {
    "step": """
        echo "$*" >>lake/steps
        [ ! -e "lake/broken-$1" ]
        if [ "$1" = "${STALL:-}" ]; then touch stalled; exec sleep 600; fi""",
    "jq": f'{shutil.which("jq")} "$@"; step load "$(basename "$(dirname "$3")")"',
    "hostname": 'basename "$HOME"',
    "stage.sh": """grep -oh '"[a-z]*-[a-z0-9-]*"' lake/$2/*.json >lake/$1.stage.$2; step stage $2""",
    "mart.sh": "cat lake/$1.stage.* >lake/$1.mart; step mart $2",
    "publish.sh": "cp lake/$1.mart lake/$1.published; step publish",
}


class Pipeline:
    def __init__(self, site):
        self.rows = {table: [] for table in TABLES}
        self.lake = site.folder / "lake"
        self.lake.mkdir()
        (site.folder / "store").mkdir()

        self.clock = ShiftedClock(site.folder / "clock")
        now = datetime.now(UTC)
        self.time = now.replace(hour=0, minute=5) + timedelta(days=1)
        self.clock.skip(self.time - now)

        variables = {"API": self.serve(site), "LEASELOCK_STORE": f"file://{site.folder}/store"}
        self.a, self.b = (Host(site, name, variables | self.clock.environment) for name in "ab")
        for host in (self.a, self.b):
            host.env["PATH"] = f"{host.folder}:{host.env['PATH']}"
            (host.folder / "lake").symlink_to(self.lake)
            (host.folder / "tables").write_text("\n".join(TABLES) + "\n")
            (host.folder / "marts").write_text("all\n")
            programs = {name: f"#!/bin/sh -e\n{code}\n" for name, code in PROGRAMS.items()}
            for name, code in (SCRIPTS | programs).items():
                (host.folder / name).write_text(code)
                (host.folder / name).chmod(0o755)

    def serve(self, site):
        """Starts the vendor's API, in which a row's id is its position, and returns its URL."""
        tables = self.rows

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self):
                table, since = self.path[1:].split("?since=")
                rows = tables[table][int(since) :]
                self.send_response(200)
                self.end_headers()
                top = int(since) + len(rows) if rows else None
                self.wfile.write(json.dumps({"rows": rows, "top": top}).encode())

        server = site.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), Handler))
        threading.Thread(target=server.serve_forever).start()
        site.callback(server.shutdown)
        return f"http://127.0.0.1:{server.server_port}"

    @property
    def day(self):
        return f"{self.time:%F}"

    def skip(self, **duration):
        self.time += timedelta(**duration)
        self.clock.skip(timedelta(**duration))

    def add_rows(self):
        for table, rows in self.rows.items():
            rows.extend([f"{table}-{len(rows) + offset}" for offset in range(2)])

    def next_night(self):
        self.skip(days=1)
        self.add_rows()

    def start_cron(self, host, **variables):
        return host.start("sh", "-c", CRONTAB.removeprefix("*/10 * * * *"), **variables)

    def cron(self):
        """Runs the crontab line on both hosts at once, and returns the steps that ran."""
        for job in [self.start_cron(host) for host in (self.a, self.b)]:
            assert job.code() == 0, job.output()
        return self.take_steps()

    def take_steps(self):
        steps = sorted(lines(self.lake / "steps"))
        (self.lake / "steps").write_text("")
        return steps

    def type_in(self, command, day=None, code=0):
        """Runs one of the page's commands for `day`. There's no terminal, so `forget` gets --max-keys."""
        command = re.sub(r"2027-01-0\d", day or self.day, command).replace(" forget ", " forget --max-keys 9 ")
        job = self.a.start("bash", "-c", command)
        assert job.code() == code, job.output()
        return job.output()

    def check_published(self, day=None):
        published = sorted(json.loads(row) for row in lines(self.lake / f"{day or self.day}.published"))
        assert published == sorted(row for rows in self.rows.values() for row in rows)


@pytest.fixture
def pipeline(site):
    """Provides a pipeline whose first night is done."""
    pipeline = Pipeline(site)
    pipeline.add_rows()
    assert pipeline.cron() == ["load customers", "load orders", *MODELS]
    pipeline.check_published()
    return pipeline


def test_other_host_finishes_the_night_after_a_kill_in_any_stage(pipeline):
    for stage in ["load", "stage", "mart", "publish"]:
        pipeline.next_night()
        stalled = pipeline.a.folder / "stalled"
        pipeline.start_cron(pipeline.a, STALL=stage).runs_until(stage, stalled.exists)
        pipeline.a.die()
        stalled.unlink()
        pipeline.take_steps()

        pipeline.skip(minutes=10)
        assert any(step.startswith(stage) for step in pipeline.cron())
        pipeline.check_published()


def test_rows_of_a_night_that_never_succeeded_are_loaded_once(pipeline):
    pipeline.next_night()
    (pipeline.lake / "broken-load").touch()
    assert pipeline.start_cron(pipeline.a).code() != 0
    assert len(list(pipeline.lake.glob("orders/*.json"))) == 2, "the failed load has written its file"
    (pipeline.lake / "broken-load").unlink()

    pipeline.next_night()
    pipeline.cron()
    pipeline.check_published()


def test_failed_night_is_shown_and_retried(pipeline):
    pipeline.next_night()
    (pipeline.lake / "broken-mart").touch()
    for _ in range(3):
        assert pipeline.start_cron(pipeline.a).code() != 0
    (pipeline.lake / "broken-mart").unlink()
    pipeline.take_steps()
    assert pipeline.start_cron(pipeline.a).code() == 123
    assert '"all" after 3 attempts' in pipeline.type_in("leaselock show sales/2027-01-08")

    pipeline.type_in(*RETRY)
    assert pipeline.cron() == ["mart all", "publish"]
    pipeline.check_published()


def test_step_is_redone_and_a_table_reloaded(pipeline):
    pipeline.next_night()
    pipeline.cron()
    (pipeline.lake / f"{pipeline.day}.stage.orders").write_text("")
    pipeline.type_in(*REDO_STEP)
    assert pipeline.cron() == ["mart all", "publish", "stage orders"]
    pipeline.check_published()

    pipeline.rows["orders"][-1] = "orders-corrected"
    pipeline.rows["orders"].append("orders-late")
    printed = pipeline.type_in(*RELOAD)
    assert re.search(r'load/orders: .* cursor "2" .* stands', printed), printed
    assert re.search(r"nightly/a: .* no cursor; .* stands", printed), printed
    assert pipeline.cron() == ["load orders", *MODELS]
    pipeline.check_published()

    pipeline.next_night()
    pipeline.cron()
    pipeline.check_published()


def test_past_night_is_redone(pipeline):
    past = pipeline.day
    pipeline.skip(days=3)
    pipeline.cron()
    (pipeline.lake / f"{past}.published").unlink()

    for command in REDO_PAST:
        pipeline.type_in(command, past)
    assert pipeline.take_steps() == MODELS
    pipeline.check_published(past)
    assert pipeline.cron() == []


def test_rewind_brings_back_the_rows_of_a_deleted_file(pipeline):
    for _ in range(2):
        pipeline.next_night()
        pipeline.cron()
    (pipeline.lake / "orders/after-2.json").unlink()

    printed = pipeline.a.run("leaselock", "forget", "--force", "load/orders")
    assert re.search(r'cursor "4" .* rewind', printed), printed
    rewind = """sh -c 'echo 2 >"$LEASELOCK_CURSOR_FILE"'"""
    pipeline.type_in(f"leaselock run --once-per @daily --timezone UTC load/orders -- {rewind}")
    (pipeline.lake / "orders/after-4.json").unlink()

    pipeline.next_night()
    pipeline.cron()
    pipeline.check_published()

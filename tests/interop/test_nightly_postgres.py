"""Carries the warehouse of docs/tasks/pipelines.md to PostgreSQL, following the header of its Python recipe.

The result goes through the same histories and scenes as the published programs.
"""

import os
import re
import shutil
import signal
from collections.abc import Callable
from pathlib import Path

import psycopg
import pytest
import test_nightly_pipeline as shared
from stores import free_ports

from checks import changed, expect
from host import Host, Site
from nightly_hosts import Pipeline
from nightly_programs import PYTHON_PROBE, PythonWarehouse, Release, Script

TIMEOUTS = "-c idle_in_transaction_session_timeout=30s -c lock_timeout=2min"
UPSERT = "on conflict (night) do update set revenue = excluded.revenue, stamp = excluded.stamp"
DIALECT = [
    ("import sqlite3", "import psycopg"),
    (r"sqlite3\.connect.*", f"psycopg.connect(autocommit=True, options={TIMEOUTS!r})"),
    ("with db:", "with db.transaction():"),
    (r"(?s)values \(:source.*:seq\"", lambda match: re.sub(r":(\w+)", r"%(\1)s", match[0])),
    (r"replace (into sales values .*?\))", rf"insert \1 {UPSERT}"),
    (r"total\(amount\)", "coalesce(sum(amount), 0)"),
]


def ported(text: str) -> str:
    for pattern, replacement in DIALECT:
        text = changed(text, pattern, replacement)
    return re.sub(r"\?(?!since)", "%s", text)


SQL_SH = """#!/bin/bash
exec psql -qAt -c "begin; update fence set token = ${LEASELOCK_TOKEN:?}; $1; commit"
"""


class Postgres(PythonWarehouse):
    name = "warehouse in PostgreSQL"
    files = {
        "pipeline.py": ported(PythonWarehouse.files["pipeline.py"]),
        "sql.sh": SQL_SH,
        "schema.sql": Path(__file__).with_name("nightly_postgres.sql").read_text(),
    }
    amount = r"(?<=coalesce\()sum\(amount\)"

    def create(self) -> None:
        site = self.operator.site
        data, user = site.folder / "postgres", []
        data.mkdir()
        if os.geteuid() == 0:
            site.folder.chmod(0o711)
            shutil.chown(data, "nobody")
            user = ["setpriv", "--reuid=nobody", "env", "--chdir=/"]
        [port] = free_ports(1)
        self.operator.run(*user, "initdb", "--no-sync", "--username=shop", "--encoding=UTF8", data)
        # In this zone, the date is behind UTC's at the hours when the tests run.
        options = ["--timezone=Pacific/Honolulu", "--fsync=off", f"--port={port}"]
        server = self.server = self.operator.start(*user, "postgres", "-D", data, "-k", "", "-h", "127.0.0.1", *options)
        # Shut down cleanly, because a killed server would leak its shared memory. Callbacks run in reverse order.
        site.callback(server.code)
        site.callback(server.send_signal, signal.SIGINT)
        server.runs_until("its start", lambda: "ready to accept connections" in server.output())

        self.url = f"postgresql://shop@127.0.0.1:{port}/postgres"
        self.variables = {"PGHOST": "127.0.0.1", "PGPORT": str(port), "PGUSER": "shop", "PGDATABASE": "postgres"}
        self.operator.env |= self.variables
        self.install(self.operator, Release())
        self.operator.run("psql", "--set=ON_ERROR_STOP=1", "--file=schema.sql")

    def install(self, host: Host, release: Release) -> None:
        Script.install(self, host, release)

    def execute(self, sql: str) -> bool:
        return super().execute(re.sub("replace (.*)", rf"insert \1 {UPSERT}", sql))

    def revenues(self) -> dict[str, int]:
        with psycopg.connect(self.url) as database:
            return dict(database.execute("select night::text, revenue from sales").fetchall())


@pytest.mark.parametrize("seed", shared.SEEDS)
def test_history(site: Site, seed: str) -> None:
    shared.test_history(site, Postgres, seed)


@pytest.mark.parametrize(
    "test",
    [shared.test_scenes, shared.test_error_names_a_malformed_row, shared.test_repairs_of_a_warehouse],
)
def test_like_sqlite(site: Site, test: Callable[[Site, type[Postgres]], None]) -> None:
    test(site, Postgres)


def test_host_that_pauses_inside_a_transaction_is_disconnected(site: Site) -> None:
    pipeline = Pipeline(site, Postgres, edits=[(r"\[night, revenue, stamp\]\)", rf"\g<0>; {PYTHON_PROBE}")])
    pipeline.skip()
    pipeline.correct_a_row()
    with pipeline.paused(pipeline.a, "publish", count=2):
        pipeline.correct_a_row()
        pipeline.recover(pipeline.b)
    assert "idle-in-transaction timeout" in pipeline.program.server.output()
    expect(pipeline.status(), "green", "the status after the pause")


def test_truncate_is_refused(site: Site) -> None:
    pipeline = Pipeline(site, Postgres)
    assert not pipeline.program.execute("truncate raw")
    expect(pipeline.next_run(), "green", "the status")

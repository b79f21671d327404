"""Tests docs/recipes/maintain_table.py with five real table formats.

For each format, one job pauses just before its commit, and a second job runs during the pause. One of the two is a
writer, and the other performs maintenance or a rollback. Each job has its own process, so that the paused job can be
frozen. The tables and locks are local files.
"""

import os
import select
import signal
import subprocess
import sys
from datetime import datetime, timedelta

import deltalake
import pytest

import leaselock
import maintenance_jobs
from checks import PATIENCE, ROOT, changed, wait_for
from maintenance_jobs import FORMATS, IcechunkRollback

RECIPE = ROOT / "docs/recipes/maintain_table.py"
#: Formats in which the second job rewrites the table.
REWRITES = [name for name, kind in FORMATS.items() if isinstance(kind, IcechunkRollback)]
#: Formats in which the second job cleans up, and the paused job is a writer.
CLEANUPS = [name for name, kind in FORMATS.items() if name not in REWRITES and kind.paused_job == "write"]


class Scene:
    """Creates a table in `folder`, and runs the format's `paused_job` up to its pause."""

    def __init__(self, name, locking, folder):
        self.name, self.locking, self.folder = name, locking, folder
        self.processes = []
        self.store_url = f"file://{folder}/locks"
        self.paused_job = FORMATS[name].paused_job
        self.other_job = "maintain" if self.paused_job == "write" else "write"

    def __enter__(self):
        (self.folder / "locks").mkdir()
        code = RECIPE.read_text()
        if self.locking == "shared writes":
            code = changed(code, r"with store\.write_lock", "with store.read_lock")
        (self.folder / "orders.py").write_text(code)
        self.expect(self.start("create", "no lock"), "done")
        self.paused = self.start(self.paused_job, self.locking)
        self.expect(self.paused, "paused")
        return self

    def __exit__(self, *_):
        for process in self.processes:
            process.kill()
            process.wait()

    def start(self, job, locking):
        process = subprocess.Popen(
            [sys.executable, maintenance_jobs.__file__, self.name, job, locking],
            cwd=self.folder,
            env={**os.environ, "LEASELOCK_STORE": self.store_url, "ICECHUNK_LOG": "error"},
            text=True,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
        )
        self.processes.append(process)
        return process

    def start_other(self):
        return self.start(self.other_job, self.locking)

    def expect(self, process, word):
        ready, _, _ = select.select([process.stdout], [], [], PATIENCE)
        line = process.stdout.readline() if ready else "nothing"
        assert line.startswith(word), f"{self.name}, {self.locking}: {process.args[3]} says {line!r}, not {word!r}"

    def resume(self, word):
        self.paused.send_signal(signal.SIGCONT)
        print(file=self.paused.stdin, flush=True)
        self.expect(self.paused, word)

    def await_waiter(self):
        lock = leaselock.open(self.store_url).write_lock("orders")
        wait_for("the wait of the other job", lambda: lock.inspect()["waiters"])

    def expect_table(self, word):
        self.expect(self.start("read", "no lock"), word)


@pytest.mark.parametrize("name", FORMATS)
def test_without_a_lock(name, tmp_path):
    with Scene(name, "no lock", tmp_path) as scene:
        scene.expect(scene.start_other(), "done")
        scene.resume("done")
        scene.expect_table(FORMATS[name].damaged)


@pytest.mark.parametrize("name", REWRITES)
def test_beside_a_rewrite_that_shares_the_lock(name, tmp_path):
    with Scene(name, "shared writes", tmp_path) as scene:
        scene.expect(scene.start_other(), "done")
        scene.resume("done")
        scene.expect_table(FORMATS[name].damaged)


@pytest.mark.parametrize(
    ("name", "locking"),
    [*((name, "recipe") for name in FORMATS), ("Delta", "shared writes"), ("Lance", "shared writes")],
)
def test_beside_a_slow_job(name, locking, tmp_path):
    with Scene(name, locking, tmp_path) as scene:
        other = scene.start_other()
        scene.await_waiter()
        scene.resume("done")
        scene.expect(other, "done")
        scene.expect_table("whole")


@pytest.mark.parametrize("name", FORMATS)
def test_beside_a_frozen_job_without_the_history(name, tmp_path):
    with Scene(name, "without history", tmp_path) as scene:
        scene.paused.send_signal(signal.SIGSTOP)
        scene.expect(scene.start_other(), "done")
        scene.resume("lost")
        scene.expect_table(FORMATS[name].damaged)


@pytest.mark.parametrize("name", CLEANUPS)
def test_beside_a_frozen_writer(name, tmp_path):
    with Scene(name, "recipe", tmp_path) as scene:
        scene.paused.send_signal(signal.SIGSTOP)
        # Try twice, because a check of `guard.previous` alone would let the second attempt through.
        scene.expect(scene.start_other(), "not cleaning up")
        scene.expect(scene.start_other(), "not cleaning up")
        scene.resume("lost")
        scene.expect_table("whole")


@pytest.mark.parametrize(
    ("limit", "minimum_age", "table"),
    [("freeze", "freeze", "damaged"), ("job", "freeze", "whole"), ("freeze", "job", "whole")],
)
def test_beside_a_writer_that_goes_on_long_after_its_freeze(limit, minimum_age, table, tmp_path, monkeypatch):
    """`LONGEST_JOB` and the vacuum's minimum age each cover either the whole job or only its freeze."""
    with Scene("Delta", "recipe", tmp_path) as scene:
        monkeypatch.setenv("LEASELOCK_STORE", scene.store_url)
        orders = {}
        exec((tmp_path / "orders.py").read_text(), orders)
        above = {"freeze": timedelta(hours=1), "job": orders["LONGEST_JOB"]}
        orders["LONGEST_JOB"] = above[limit]

        # Simulate a writer that uploaded its file, lost the lock in a short freeze, then worked three more hours.
        orders["store"].write_lock("orders").break_lease(force=True, now=True)
        since = timedelta(hours=3)
        orders["datetime"] = clock_ahead_by(since)
        uploaded_at = (datetime.now() - since).timestamp()
        os.utime(tmp_path / "table/new.parquet", (uploaded_at, uploaded_at))

        def vacuum():
            hours = above[minimum_age] // timedelta(hours=1)
            table = deltalake.DeltaTable(tmp_path / "table")
            table.vacuum(hours, dry_run=False, enforce_retention_duration=False, full=True)

        if limit == "job":
            with pytest.raises(RuntimeError, match="not cleaning up"):
                orders["maintain"](vacuum)
        else:
            orders["maintain"](vacuum)
        scene.resume("lost")
        scene.expect_table(table)


def clock_ahead_by(time):
    class Later(datetime):
        @classmethod
        def now(cls, zone):
            return datetime.now(zone) + time

    return Later

"""Tests docs/recipes/each-changed-files by delivering files to it.

A control runs the recipe with one precaution removed, to show that the scenario needs that precaution.
`./test changing-files` installs rsync and starts MinIO.
"""

import os
import signal
from xml.etree import ElementTree

import pytest

from checks import ROOT, changed, expect, wait_for
from two_hosts import TwoHosts

RECIPE = (ROOT / "docs/recipes/each-changed-files").read_text()

#: Replaces one file's rows in the table. Between the read and the write, it blocks while the file `stall-ROWS` exists.
LOAD_SH = """#!/bin/sh
rows=$(head -c 4 "$1") || exit
touch "read-$rows"
while [ -e "stall-$rows" ]; do sleep 0.1; done
mkdir -p "table/${1%/*}" && echo "$rows" >"table/$1"
"""


def recipe_and_control(pattern, replacement):
    recipes = {"recipe": RECIPE, "control": changed(RECIPE, pattern, replacement)}
    return pytest.mark.parametrize("recipe", recipes.values(), ids=recipes)


class TestDeliveries(TwoHosts):
    def prepare(self):
        self.home = self.first.folder
        (self.home / "in").mkdir()
        (self.home / "load.sh").write_text(LOAD_SH)
        (self.home / "load.sh").chmod(0o755)

    def start(self, recipe):
        return self.first.start("bash", "-c", recipe)

    def rerun(self, recipe):
        self.first.run("bash", "-c", recipe)

    def deliver(self, rows, name="a.csv"):
        """Delivers a file. Identical rows always get the same mtime, as if they came from the sender's archive."""
        source = self.home / f"sent-{rows}"
        if not source.exists():
            source.write_text(rows)
            sent = len(list(self.home.glob("sent-*")))
            os.utime(source, (sent, sent))
        self.first.run("rsync", "--archive", "--mkpath", source, f"in/{name}")

    def table(self):
        folder = self.home / "table/in"
        return {str(file.relative_to(folder)): file.read_text().strip() for file in folder.rglob("*") if file.is_file()}

    def start_stalled_load(self, recipe, rows):
        (self.home / f"stall-{rows}").touch()
        self.deliver(rows)
        return self.start(recipe).runs_until("its read", (self.home / f"read-{rows}").exists)

    @recipe_and_control("%C@", "1")
    def test_only_a_file_that_has_changed_is_loaded_again(self, recipe):
        name = "day 1/it's $HOME.csv"
        self.deliver("old", name)
        self.deliver("same", "b.csv")
        self.rerun(recipe)
        (self.home / "read-same").unlink()

        self.deliver("new", name)
        self.rerun(recipe)
        expect(self.table()[name], "new" if recipe == RECIPE else "old", "the rows")
        assert not (self.home / "read-same").exists()

    @recipe_and_control(r"leaselock run --wait 1m \S+ escape \S+ -- ", "")
    def test_slow_load_of_the_old_version_does_not_finish_last(self, recipe):
        slow = self.start_stalled_load(recipe, "old")
        self.deliver("new")
        later = self.start(recipe)
        wait_for("the later call", lambda: "waiting" in later.output() or later.poll() is not None)

        (self.home / "stall-old").unlink()
        expect((slow.code(), later.code()), (0, 0), "the exit codes")
        self.rerun(recipe)
        expect(self.table(), {"a.csv": "new" if recipe == RECIPE else "old"}, "the table")

    def test_killed_load_is_repeated(self):
        self.start_stalled_load(RECIPE, "rows")
        self.first.die()
        (self.home / "stall-rows").unlink()
        wait_for("a call after the end of the lease", lambda: self.start(RECIPE).code() == 0, every=3)
        expect(self.table(), {"a.csv": "rows"}, "the table")

    def test_calls_behind_a_load_that_hangs_load_new_files_and_end_as_incomplete(self):
        hung = self.start_stalled_load(RECIPE, "hung")
        self.deliver("new", "b.csv")
        expect((self.start(RECIPE).code(), self.table()), (75, {"b.csv": "new"}), "the exit code and the table")

        (self.home / "stall-hung").unlink()
        expect(hung.code(), 0, "the exit code of the slow call")
        self.rerun(RECIPE)
        expect(self.table(), {"a.csv": "hung", "b.csv": "new"}, "the table")

    def test_new_version_behind_a_load_that_hangs_fails_and_is_loaded_later(self):
        hung = self.start_stalled_load(RECIPE, "old")
        self.deliver("new")
        impatient = changed(RECIPE, "--wait 1m", "--wait 1s")
        expect((self.start(impatient).code(), self.table()), (123, {}), "the exit code and the table")

        (self.home / "stall-old").unlink()
        expect(hung.code(), 0, "the exit code of the slow call")
        self.rerun(RECIPE)
        expect(self.table(), {"a.csv": "new"}, "the table")

    @recipe_and_control("%C@", "%T@")
    def test_last_good_file_is_delivered_again(self, recipe):
        for rows in ["good", "bad", "good"]:
            self.deliver(rows)
            self.rerun(recipe)
        expect(self.table(), {"a.csv": "good" if recipe == RECIPE else "bad"}, "the table")

    def test_old_folder_that_is_moved_back_is_skipped_as_the_header_warns(self):
        self.deliver("good", "day/a.csv")
        self.rerun(RECIPE)
        (self.home / "in/day").rename(self.home / "good")
        self.deliver("bad", "day/a.csv")
        self.rerun(RECIPE)

        self.first.run("sh", "-c", "rm -r in/day && mv good in/day")
        self.rerun(RECIPE)
        expect(self.table(), {"day/a.csv": "bad"}, "the table")

    @recipe_and_control(r"\\\(.* -prune -o -type f -name '\*\.csv'", "-type f")
    def test_unfinished_files_of_rsync_are_left_out(self, recipe):
        (self.home / "a.csv").write_bytes(b"rows" * 10**6)
        rsync = ["rsync", "--partial-dir=.partial", "a.csv", "in/"]
        slow = self.first.start(*rsync, "--bwlimit=10")
        slow.runs_until("its first bytes", lambda: any(file.stat().st_size for file in self.home.glob("in/.a.csv.*")))
        self.rerun(recipe)

        slow.send_signal(signal.SIGTERM)
        wait_for("the partial file", (self.home / "in/.partial/a.csv").exists)
        self.rerun(recipe)

        self.first.run(*rsync)
        self.rerun(recipe)
        expect(self.table()["a.csv"], "rows", "the rows")
        expect(len(self.table()), 1 if recipe == RECIPE else 3, "the files in the table")

    @recipe_and_control(r"\\\(.*\\\)", "-name '.*'")
    def test_unfinished_files_of_duckdb_and_spark_are_left_out(self, recipe):
        """DuckDB 2.0.1 uses the first name while replacing a file. Hadoop's committer (as in Spark) uses the second."""
        for name in ["tmp_a.csv", "b/_temporary/0/part-0.csv", "a.csv"]:
            self.deliver("rows", name)
        self.rerun(recipe)
        expect(len(self.table()), 1 if recipe == RECIPE else 3, "the files in the table")

    def test_call_without_the_store_loads_nothing(self):
        self.deliver("rows")
        job = self.first.start("env", "-u", "LEASELOCK_STORE", "bash", "-c", RECIPE)
        expect((job.code(), self.table()), (78, {}), "the exit code and the table")

    @recipe_and_control("find in/", "find in")
    def test_directory_may_be_a_symbolic_link(self, recipe):
        (self.home / "in").rename(self.home / "mounted")
        (self.home / "in").symlink_to("mounted")
        self.deliver("rows")
        self.rerun(recipe)
        expect(self.table(), {"a.csv": "rows"} if recipe == RECIPE else {}, "the table")

    @recipe_and_control(r" &&\s+printf '\\0'", "")
    def test_poll_that_finds_no_file_completes_a_scheduled_job(self, recipe):
        job = self.first.start("leaselock", "run", "--once-per", "1h", "poll", "--", "bash", "-c", recipe)
        expect(job.code(), 0 if recipe == RECIPE else 122, "the exit code")

    def test_missing_directory_is_a_failure(self):
        (self.home / "in").rmdir()
        expect(self.start(RECIPE).code(), 1, "the exit code")

    @pytest.mark.parametrize(("fields", "expected"), [(["ETag", "LastModified"], "good"), (["ETag"], "bad")])
    def test_last_good_object_is_uploaded_again(self, fields, expected):
        """Runs the recipe's pipeline on a bucket listing instead of the output of `find`."""
        recipe = changed(RECIPE, r"find in/ .* &&", r'printf "%s in/a.csv\\0" "$VERSION" &&')
        for rows in ["good", "bad", "good"]:
            self.request("PUT", "in/a.csv", rows.encode())
            objects = ElementTree.fromstring(self.request("GET", "")).iterfind("{*}Contents")
            [listed] = (entry for entry in objects if entry.findtext("{*}Key") == "in/a.csv")
            (self.home / "in/a.csv").write_bytes(self.request("GET", "in/a.csv"))
            self.first.run("bash", "-c", recipe, VERSION="/".join(listed.findtext("{*}" + field) for field in fields))
        expect(self.table(), {"a.csv": expected}, "the table")

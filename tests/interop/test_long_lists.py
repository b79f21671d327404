"""Tests docs/recipes/each-in-chunks and docs/recipes/each_in_chunks.py.

The leaselock Python package must be importable.
"""

import os
import re
import shlex
import sys
import unittest

import pytest

from checks import ROOT, changed

SHELL = (ROOT / "docs/recipes/each-in-chunks").read_text()
PYTHON = (ROOT / "docs/recipes/each_in_chunks.py").read_text()

#: File names that a shell, xargs or a newline-separated list would split, expand or drop.
ODD_NAMES = [
    *(b"a b", b" lead", b"trail ", b"tab\there", b"two\nlines", b"it's", b'"quoted', b"back\\slash"),
    *(
        b"*",
        b"[0-9]",
        b"{a,b}",
        b"{}",
        b"$HOME",
        b"#hash",
        b"~",
        b"a;b",
        b"-n",
        b"Zo\xc3\xab",
        b"latin-\xe9",
    ),
]

#: Both loaders log each file they load, and fail on a non-empty file.
LOAD_SH = """#!/bin/sh
for file; do
    [ -e "$file" ] && [ ! -s "$file" ] || exit 1
    printf '%s\\0' "${file#in/}" >>loaded
done
"""
LOAD_PY = """
def load(file):
    assert os.path.getsize(f"in/{file}") == 0
    with open("loaded", "ab") as log:
        log.write(os.fsencode(file) + b"\\0")
"""


class Workers(unittest.TestCase):
    """A subclass defines the `command` that runs its recipe."""

    @pytest.fixture(autouse=True)
    def prepare(self, host):
        self.host, self.folder = host, host.folder
        (self.folder / "in").mkdir()
        (self.folder / "load.sh").write_text(LOAD_SH)
        (self.folder / "load.sh").chmod(0o755)
        self.files = [b"%04d.csv" % number for number in range(2000)]

    def create(self, names, content=""):
        for name in names:
            (self.folder / "in" / os.fsdecode(name)).write_text(content)

    def load(self, locale="C.UTF-8"):
        """Runs the recipe. Returns whether it succeeded, and a sorted list of the files it loaded."""
        log = self.folder / "loaded"
        log.write_bytes(b"")
        job = self.host.start(*self.command, LC_ALL=locale, PYTHONPATH=os.environ.get("PYTHONPATH", ""))
        return job.code() == 0, sorted(log.read_bytes().split(b"\0")[:-1])


class InTheShell(Workers):
    command = ("bash", "-c", SHELL)

    def test_every_name_is_loaded_once_also_by_a_host_with_another_locale(self):
        self.create(self.files + ODD_NAMES)
        self.assertEqual(self.load(), (True, sorted(self.files + ODD_NAMES)))
        self.assertEqual(self.load(locale="C"), (True, []))

    def test_empty_folder_is_a_success_and_a_missing_one_is_not(self):
        self.assertEqual(self.load(), (True, []))
        (self.folder / "in").rmdir()
        self.assertEqual(self.load(), (False, []))

    def test_empty_folder_completes_an_outer_run(self):
        self.command = ("leaselock", "run", "--once", "job", "--", *self.command)
        self.assertEqual(self.load(), (True, []))

    def test_unfinished_file_of_a_delivery_is_left_out(self):
        self.create([b"a.csv", b".b.csv.SpjKbj"])
        self.assertEqual(self.load(), (True, [b"a.csv"]))

    def test_file_may_be_a_symbolic_link(self):
        (self.folder / "elsewhere").touch()
        (self.folder / "in/a.csv").symlink_to("../elsewhere")
        self.assertEqual(self.load(), (True, [b"a.csv"]))

    def test_link_into_a_share_that_is_not_mounted_is_no_success(self):
        (self.folder / "in/a.csv").symlink_to("../share/a.csv")
        self.assertEqual(self.load(), (False, []))

    def test_call_without_the_store_loads_nothing(self):
        self.create([b"a.csv"])
        del self.host.env["LEASELOCK_STORE"]
        self.assertEqual(self.load(), (False, []))

    def test_directory_may_be_a_symbolic_link(self):
        (self.folder / "in").rename(self.folder / "mounted")
        (self.folder / "in").symlink_to("mounted")
        self.create([b"a.csv"])
        self.assertEqual(self.load(), (True, [b"a.csv"]))

    def test_bad_file_fails_only_its_chunk(self):
        self.create(self.files)
        self.create([b"0500.csv"], "bad")
        succeeded, loaded = self.load()
        self.assertFalse(succeeded)

        self.create([b"0500.csv"])
        succeeded, chunk = self.load()
        self.assertTrue(succeeded)
        self.assert_is_one_short_stretch(chunk)
        self.assertEqual(loaded, [file for file in self.files if not b"0500.csv" <= file <= chunk[-1]])

    def test_new_file_repeats_only_its_neighbours(self):
        self.create(self.files)
        self.load()
        for new in (b"0.csv", b"0500a.csv", b"last.csv"):
            self.create([new])
            self.files = sorted([*self.files, new])
            succeeded, loaded = self.load()
            self.assertTrue(succeeded)
            self.assertIn(new, loaded)
            self.assert_is_one_short_stretch(loaded)

    def test_long_names_end_a_chunk_before_it_is_too_long_for_an_item(self):
        names = [b"%03d" % number + "é".encode() * 120 for number in range(600)]
        self.create(names)
        self.assertEqual(self.load(), (True, names))

    def assert_is_one_short_stretch(self, loaded):
        start = self.files.index(loaded[0])
        self.assertEqual(loaded, self.files[start : start + len(loaded)])
        self.assertLess(len(loaded), len(self.files) / 2)


class InPython(InTheShell):
    command = (sys.executable, "-c", LOAD_PY + changed(PYTHON, "from my_job import load", ""))


class WithSubfolders(Workers):
    """Only the shell recipe descends into subdirectories."""

    command = InTheShell.command

    def test_files_are_loaded_and_a_link_to_a_folder_is_left_out(self):
        (self.folder / "in/folder").mkdir()
        (self.folder / "in/link").symlink_to("folder")
        self.create([b"folder/a.csv"])
        self.assertEqual(self.load(), (True, [b"folder/a.csv"]))


class InOneFolder(Workers):
    def load_beside_another_worker(self, recipe):
        """Just before our list is read, another worker starts building its own list, and gets no further."""
        self.create(self.files)
        other = shlex.join(["bash", "-c", f"find() {{ exit 1; }}\n{recipe}"])
        self.command = (
            "bash",
            "-c",
            f'leaselock() {{ {other} </dev/null || true; command leaselock "$@"; }}\n{recipe}',
        )
        return self.load()

    def test_worker_keeps_its_list(self):
        self.assertEqual(self.load_beside_another_worker(SHELL), (True, self.files))

    def test_control_with_the_list_in_a_file(self):
        recipe = re.sub(r"chunks=\$\((.*')\)\n", r"\1 >chunks\n", SHELL, flags=re.DOTALL).replace(
            '<<<"$chunks"', "<chunks"
        )
        self.assertEqual(self.load_beside_another_worker(recipe), (True, []))

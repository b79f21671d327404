"""Tests the graceful shutdown recipe in docs/tools/each.md, with and without its exit code."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

import leaselock
from conftest import PATIENCE, unix_only

# check.sh copies `docs` next to the tests.
DOCS = next(folder / "docs" for folder in Path(__file__).parents if (folder / "docs").is_dir())
[RECIPE] = re.findall(r"test_each_page.py -->\n```python\n(.*?)```", (DOCS / "tools/each.md").read_text("utf-8"), re.S)

FILES = ["a", "b", "c", "d"]

#: A worker that receives SIGTERM in the middle of its second item.
WORKER = f"""
import os, signal, sys, time, leaselock
store, files = leaselock.open(sys.argv[1]), {FILES}

def load(file):
    if file == "b":
        os.kill(os.getpid(), signal.SIGTERM)
        time.sleep({PATIENCE})
"""


@unix_only
@pytest.mark.parametrize(("recipe", "code"), [(RECIPE, 143), (RECIPE.replace("143", ""), 1)], ids=["page", "no code"])
def test_sigterm_leaves_the_unfinished_items_to_the_next_call(shared_url, recipe, code):
    assert subprocess.run([sys.executable, "-c", WORKER + recipe, shared_url], timeout=PATIENCE).returncode == code

    attempts = {}
    each = leaselock.open(shared_url).each("import/8")
    each.run(FILES, lambda file, guard: attempts.update({file: guard.attempt}), wait=False)
    assert attempts == {"b": 2, "c": 1, "d": 1}

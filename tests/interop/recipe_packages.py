#!/usr/bin/env python3
"""Prints the packages that recipes of the documents need: tests/interop/recipe_packages.py RECIPE…

A recipe is named by the first word of its heading, and its first block begins with "# pip install PACKAGE…".
"""

import shlex
import sys

from checks import ROOT

sys.path.insert(0, str(ROOT / "scripts/docs"))
from markdown_blocks import blocks_of

PAGES = ["tasks/tables.md", "tasks/job-runners.md"]
BLOCKS = [block for page in PAGES for block in blocks_of(ROOT / "docs" / page)]
PIP = "# pip install "
#: What the scenes of table_scenes.py need besides the packages that a recipe names.
SCENE_PACKAGES = {
    # polars cleans up after a failed commit only if pyarrow is installed.
    "Delta": ["pyarrow==26.0.1"],
    "Iceberg": ["boto3==1.43.117"],
}


def packages_of(title):
    code = next(block.code for block in BLOCKS if block.heading.split()[:1] == [title] and block.code.startswith(PIP))
    return shlex.split(code.splitlines()[0].removeprefix(PIP)) + SCENE_PACKAGES.get(title, [])


print(*sorted({package for title in sys.argv[1:] for package in packages_of(title)}))

#!/usr/bin/env python3
"""Prints the packages that the documentation's recipes need: tests/interop/recipe_packages.py RECIPE…

RECIPE is the first word of the recipe's heading. The recipe's first code block starts with "# pip install PACKAGE…".
"""

import shlex
import sys

from checks import ROOT

sys.path.insert(0, str(ROOT / "scripts/docs"))
from markdown_blocks import blocks_of

PAGES = ["tasks/tables.md", "tasks/job-runners.md"]
BLOCKS = [block for page in PAGES for block in blocks_of(ROOT / "docs" / page)]
PIP = "# pip install "
#: Packages that the scenes in table_scenes.py need in addition to those the recipe lists.
SCENE_PACKAGES = {
    # polars cleans up after a failed commit only if pyarrow is installed.
    "Delta": ["pyarrow==26.0.1"],
    "Iceberg": ["boto3==1.43.117"],
}


def packages_of(title):
    code = next(block.code for block in BLOCKS if block.heading.split()[:1] == [title] and block.code.startswith(PIP))
    return shlex.split(code.splitlines()[0].removeprefix(PIP)) + SCENE_PACKAGES.get(title, [])


print(*sorted({package for title in sys.argv[1:] for package in packages_of(title)}))

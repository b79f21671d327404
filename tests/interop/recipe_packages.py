#!/usr/bin/env python3
"""Prints the packages that the documentation's recipes need: tests/interop/recipe_packages.py RECIPE…

RECIPE is a key of `FILES`, or a word of a heading in `PAGES`. Its code starts with "# pip install PACKAGE…".
"""

import shlex
import sys

from checks import ROOT

sys.path.insert(0, str(ROOT / "scripts/docs"))
from markdown_blocks import blocks_of

PAGES = ["tasks/tables.md"]
#: The recipes that are files in docs/recipes.
FILES = {
    "Airflow": ["airflow_dag.py"],
    "Celery": ["celery_task.py"],
    "Celery beat": ["celery-beat.sh"],
    "Dagster": ["dagster_asset.py"],
    "Dask": ["dask_tasks.py"],
    "dbt": ["dbt.sh"],
    "DuckDB": ["duckdb_append.py"],
    "Iceberg": ["iceberg_upsert.py"],
    "Icechunk": ["icechunk_append.py"],
    "Lambda": ["lambda_handler.py"],
    "Lance": ["lance_upsert.py", "lance_create.py", "lance_append.py"],
    "polars": ["polars_append.py"],
    "Ray": ["ray_tasks.py"],
    "Spark": ["spark_tasks.py"],
    "Temporal": ["temporal_activity.py"],
    "Zarr": ["zarr_write.py"],
}
PIP = "# pip install "
#: Packages that the scenes in table_scenes.py need in addition to those the recipe lists.
SCENE_PACKAGES = {
    # polars cleans up after a failed commit only if pyarrow is installed.
    "Delta": ["pyarrow==26.0.1"],
    "Iceberg": ["boto3==1.43.117"],
}


def code_in(name: str) -> str:
    """Returns a recipe file without its header, so that a test's edits can only match the code."""
    text = (ROOT / "docs/recipes" / name).read_text()
    return text[text.index(PIP) :]


def code_of(title: str) -> str:
    """Returns a recipe's first file or code block."""
    if title in FILES:
        return code_in(FILES[title][0])
    blocks = (block for page in PAGES for block in blocks_of(ROOT / "docs" / page))
    return next(block.code for block in blocks if title in block.heading.split() and block.code.startswith(PIP))


def packages_of(title: str) -> list[str]:
    return shlex.split(code_of(title).splitlines()[0].removeprefix(PIP)) + SCENE_PACKAGES.get(title, [])


if __name__ == "__main__":
    print(*sorted({package for title in sys.argv[1:] for package in packages_of(title)}))

"""Tests the table recipes and the Airflow recipe with the real tools.

The recipes run against an S3 emulator, and those that also accept a path run again in a directory. We change only their
bucket and directory names. Three jobs first run each recipe concurrently, in arbitrary order. The scenes in
table_scenes.py then force the harmful interleavings.

The recipes' packages can't all be installed in one environment, so `python/check.sh RECIPE` creates an environment for
one recipe and runs `test_recipe[RECIPE]` in it.
"""

import contextlib
import multiprocessing
import os
import re
import runpy
import subprocess
import sys
import tempfile
import urllib.request
import uuid
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path
from urllib.parse import parse_qs, urlsplit

import pytest
from markdown_blocks import blocks_tested_by

from checks import ROOT
from recipe_packages import FILES, code_in
from table_scenes import Relay, Scenes

MERGE = "".join(block.code for block in blocks_tested_by(__file__, "tasks/tables.md"))
#: An append through the helper of maintain_table.py.
MAINTAINED_APPEND = f"""{(ROOT / "docs/recipes/maintain_table.py").read_text()}
from deltalake import write_deltalake
write(lambda: write_deltalake("s3://lake/orders", orders, mode="append"))
"""
#: Each recipe's programs.
RECIPES = {
    "Delta": [MERGE, *map(code_in, ["delta_append.py", "delta_append_once.py", "delta_load.py"]), MAINTAINED_APPEND],
    **{
        title: [code_in(name) for name in FILES[title]]
        for title in ["Airflow", "DuckDB", "Iceberg", "Icechunk", "Lance", "Zarr", "polars"]
    },
}
#: Each recipe's scenes, with the indexes of the programs that each scene runs.
SCENES = {
    "Delta": [
        (Scenes.delta_late_write, 0),
        (Scenes.delta_retry, 0),
        (Scenes.delta_rows_without_an_id, 0),
        (Scenes.delta_creators, 1),
        (Scenes.delta_empty_first_input, 1),
        (Scenes.delta_appends_that_add_a_column, 1),
        (Scenes.delta_shared_appends, 1),
        (Scenes.delta_unsafe_rename, 1),
        (Scenes.delta_unsafe_rename, 2),
        (Scenes.delta_unsafe_rename, 4),
        (Scenes.delta_commit_that_times_out, 1),
        (Scenes.delta_retry_under_once, 2),
        (Scenes.delta_late_commit_under_once, 2),
        (Scenes.delta_mark_after_a_restore, 2),
        (Scenes.delta_retry_under_each, 3),
        (Scenes.delta_late_commit_under_each, 3),
        (Scenes.delta_two_versions_of_a_day, 3),
        (Scenes.delta_lost_lock_of_a_day, 3),
        (Scenes.delta_source_that_is_not_ready, 3),
        (Scenes.delta_empty_day, 3),
    ],
    "DuckDB": [(Scenes.duckdb_reordered_columns, 0)],
    "Iceberg": [(Scenes.iceberg_lost_answer_of_glue, 0), (Scenes.iceberg_late_commit, 0)],
    "Icechunk": [(Scenes.icechunk_lost_answer, 0), (Scenes.icechunk_lost_lock, 0)],
    "Lance": [
        (Scenes.lance_lost_answer, 0),
        (Scenes.lance_late_commit, 0, 1),
        (Scenes.lance_first_appends, 2),
        (Scenes.lance_ignored_conditions, 2),
        (Scenes.lance_empty_first_input, 2),
    ],
    "Zarr": [(Scenes.zarr_chunks_of_one_shard, 0), (Scenes.zarr_remembered_listing, 0)],
    "polars": [(Scenes.polars_killed_write, 0), (Scenes.polars_lost_lock, 0)],
}
#: Recipes that also work with a path instead of a URL.
IN_A_DIRECTORY = ["Delta", "Lance", "Zarr"]

WRITERS, ROUNDS = 3, 2
ALL = [*range(WRITERS * ROUNDS)]
#: An id that every writer writes in addition to its own.
COMMON = 100


def frame(*ids):
    import polars

    columns = {"id": polars.Int64, "day": polars.String}
    return polars.DataFrame([(number, "2026-12-22") for number in ids], columns, orient="row")


def work(code, writer):
    """Runs a recipe as one writer. Like a real job, each writer has its own process."""
    for number in range(writer, len(ALL), WRITERS):
        orders = frame(number, COMMON) if "polars" in code else None
        exec(compile(code, "recipe", "exec"), {"orders": orders, "day": number, "count": number})


def refused(late):
    """Checks that Delta rejects a write through a table handle opened before the recipe ran."""
    from deltalake.exceptions import CommitFailedError

    try:
        late()
    except CommitFailedError:
        return
    raise AssertionError("Delta no longer refuses late writes")


@contextlib.contextmanager
def written(lake, share, title):
    """Creates a table, and checks that it contains all the rows once the recipe has run."""
    if title == "Delta":
        import polars
        from deltalake import DeltaTable, write_deltalake

        write_deltalake(f"{lake}/orders", frame(COMMON))
        old, merging = DeltaTable(f"{lake}/orders"), DeltaTable(f"{lake}/orders")
        yield
        merge = merging.merge(frame(7), "old.id = new.id", source_alias="new", target_alias="old")
        refused(lambda: write_deltalake(old, frame(7), mode="overwrite"))
        refused(merge.when_not_matched_insert_all().execute)
        found, expected = polars.read_delta(f"{lake}/orders")["id"], [*ALL, COMMON]
    elif title == "Iceberg":
        from pyiceberg.catalog import load_catalog

        catalog = load_catalog("default")
        catalog.create_namespace("shop")
        catalog.create_table("shop.orders", frame().to_arrow().schema)
        yield
        found, expected = catalog.load_table("shop.orders").scan().to_arrow()["id"].to_pylist(), [*ALL, COMMON]
    elif title == "Lance":
        import lance

        old = lance.write_dataset(frame(), f"{lake}/orders.lance")
        yield
        found, expected = lance.dataset(f"{lake}/orders.lance").to_table()["id"].to_pylist(), [*ALL, COMMON]
        lance.write_dataset(frame(7), old, mode="overwrite")
        assert lance.dataset(f"{lake}/orders.lance").count_rows() == 1, "an old handle of Lance is safe by now"
    elif title == "Zarr":
        import zarr

        zarr.create_array(f"{lake}/visits.zarr/counts", shape=len(ALL), chunks=len(ALL), dtype="int64", fill_value=-1)
        yield
        found, expected = zarr.open_array(f"{lake}/visits.zarr/counts")[:], ALL
    elif title == "Icechunk":
        import icechunk
        import zarr

        storage = icechunk.s3_storage(bucket=urlsplit(lake).netloc, prefix="visits", from_env=True)
        repository = icechunk.Repository.create(storage)
        session = repository.writable_session("main")
        zarr.create_array(session.store, name="days", shape=0, chunks=len(ALL), dtype="int64")
        session.commit("empty")
        old = repository.writable_session("main")
        yield
        zarr.open_array(old.store, path="days").append([7])
        with contextlib.suppress(icechunk.ConflictError):
            old.commit("late")
            raise AssertionError("Icechunk no longer refuses old sessions")
        found, expected = zarr.open_array(repository.readonly_session("main").store, path="days", mode="r")[:], ALL
    elif title == "polars":
        import polars

        frame().write_parquet(f"{lake}/daily.parquet")
        yield
        found, expected = polars.read_parquet(f"{lake}/daily.parquet")["id"], ALL + [COMMON] * len(ALL)
    else:
        import duckdb

        with duckdb.connect(f"{share}/shop.duckdb") as database:
            database.execute("CREATE TABLE orders (id BIGINT, day TEXT)")
        yield
        with duckdb.connect(f"{share}/shop.duckdb") as database:
            found = [number for (number,) in database.execute("SELECT id FROM orders").fetchall()]
        expected = ALL + [COMMON] * len(ALL)
    found = sorted(int(number) for number in found)
    assert found == expected, f"{title}: expected {expected}, found {found}"


def table(title, blocks, lake, share, relay, subtests):
    with contextlib.ExitStack() as stack:
        spawn = multiprocessing.get_context("spawn")
        workers = [stack.enter_context(ProcessPoolExecutor(1, spawn)) for _ in range(WRITERS)]

        def run_at_once(code, lake, share):
            with written(lake, share, title):
                for job in [worker.submit(work, code, number) for number, worker in enumerate(workers)]:
                    job.result()

        run_at_once(blocks[0], lake, share)
        if title in IN_A_DIRECTORY:
            folder = stack.enter_context(tempfile.TemporaryDirectory())
            os.mkdir(f"{folder}/locks")
            code = blocks[0].replace(f"{lake}/locks", f"file://{folder}/locks").replace(lake, folder)
            code = re.sub(r"= .*# None for a directory", "= None", code)
            run_at_once(code, folder, folder)

        scenes = SCENES.get(title, [])
        tested = {0}.union(*(indexes for _, *indexes in scenes))
        assert tested == set(range(len(blocks))), f"{title} has an untested block"
        for scene, *indexes in scenes:
            with subtests.test(scene.__name__, programs=indexes):
                scene(Scenes(lake, share, relay, workers), *(blocks[index] for index in indexes))


def airflow(title, code, lake, share):
    file = Path(share, "dags", "recipe.py")
    file.parent.mkdir()
    file.write_text(code)
    file.with_name("shop.py").write_text("def load_orders(): pass")
    sys.path.append(str(file.parent))
    subprocess.run([Path(sys.executable).with_name("airflow"), "db", "migrate"], check=True, capture_output=True)
    assert runpy.run_path(str(file))["nightly"].test().state == "success", title

    import leaselock

    assert "etl/orders" in leaselock.open(f"{lake}/locks").names(), f"{title} took no lock"


@pytest.mark.parametrize("title", RECIPES)
def test_recipe(title, subtests):
    emulator = os.environ.get("LEASELOCK_TEST_MINISTACK")
    assert emulator, "the recipes need ministack, which is not running: localstack/up.sh"
    settings = {key: value for key, [value] in parse_qs(urlsplit(emulator).query).items()}
    endpoint, bucket = settings["aws_endpoint"], f"recipes-{uuid.uuid4().hex}"
    urllib.request.urlopen(urllib.request.Request(f"{endpoint}/{bucket}", method="PUT")).close()
    relay = Relay(endpoint)
    settings["aws_endpoint"] = relay.url
    with tempfile.TemporaryDirectory() as share:
        os.environ.update({key.upper(): value for key, value in settings.items()})
        os.environ.update(
            AWS_ENDPOINT_URL=relay.url,
            AIRFLOW_HOME=share,
            AIRFLOW__CORE__LOAD_EXAMPLES="false",
            AIRFLOW__CORE__DEFAULT_TASK_RETRY_DELAY="1",
            AIRFLOW__LOGGING__LOGGING_LEVEL="WARNING",
            DO_NOT_TRACK="1",
            PYICEBERG_CATALOG__DEFAULT__TYPE="sql",
            PYICEBERG_CATALOG__DEFAULT__URI=f"sqlite:///{share}/catalog",
            PYICEBERG_CATALOG__DEFAULT__WAREHOUSE=f"s3://{bucket}/warehouse",
            PYICEBERG_CATALOG__DEFAULT__S3__ENDPOINT=endpoint,
            # Otherwise PyIceberg would ask AWS for the bucket's region.
            PYICEBERG_CATALOG__DEFAULT__S3__REGION=settings["aws_region"],
            PYICEBERG_CATALOG__GLUE__TYPE="glue",
            PYICEBERG_CATALOG__GLUE__WAREHOUSE=f"s3://{bucket}/glue",
            PYICEBERG_CATALOG__GLUE__GLUE__ENDPOINT=relay.url,
            PYICEBERG_CATALOG__GLUE__GLUE__REGION=settings["aws_region"],
            PYICEBERG_CATALOG__GLUE__S3__ENDPOINT=endpoint,
            PYICEBERG_CATALOG__GLUE__S3__REGION=settings["aws_region"],
            PYTHONWARNINGS="ignore:Delete operation did not match",
        )
        lake = f"s3://{bucket}"

        def placed(code):
            code = code.replace("s3://lake", lake).replace("/mnt/share", share)
            return code.replace('bucket="lake"', f'bucket="{bucket}"')

        if title == "Airflow":
            airflow(title, placed(RECIPES[title][0]), lake, share)
        else:
            table(title, [placed(block) for block in RECIPES[title]], lake, share, relay, subtests)

"""The jobs that test_table_maintenance.py runs, for each table format.

To run one job, execute this file with the arguments FORMAT JOB LOCKING.
"""

import os
import sys
from datetime import UTC, datetime, timedelta
from pathlib import Path


def pause():
    """Tells the test that this job is about to commit, and blocks until the test resumes it."""
    print("paused", flush=True)
    sys.stdin.readline()


def rows(*ids):
    import pyarrow

    return pyarrow.table({"id": pyarrow.array(ids, pyarrow.int64())})


class Format:
    """A table in the working directory. `create` writes row 1, and `whole` lists the rows of an undamaged table."""

    paused_job = "write"
    whole = (1, 2)
    #: How the `read` job's output starts after the two jobs have collided.
    damaged = "damaged"
    #: Maps each job to the recipe function that runs it.
    functions = {"write": "write", "maintain": "maintain"}


class Delta(Format):
    def create(self):
        import deltalake

        deltalake.write_deltalake("table", rows(1))

    def write(self):
        import deltalake
        import pyarrow.parquet
        from deltalake.transaction import AddAction

        table = deltalake.DeltaTable("table")
        pyarrow.parquet.write_table(rows(2), "table/new.parquet")
        added = AddAction("new.parquet", os.path.getsize("table/new.parquet"), {}, 0, True, '{"numRecords": 1}')
        pause()
        table.create_write_transaction([added], "append", table.schema())

    def maintain(self):
        import deltalake

        deltalake.DeltaTable("table").vacuum(0, dry_run=False, enforce_retention_duration=False, full=True)

    def read(self):
        import polars

        return polars.read_delta("table")["id"].to_list()


class Lance(Format):
    def create(self):
        import lance

        lance.write_dataset(rows(1), "table")

    def write(self):
        import lance

        fragments = lance.fragment.write_fragments(rows(2), "table")
        pause()
        version = lance.dataset("table").version
        lance.LanceDataset.commit("table", lance.LanceOperation.Append(fragments), read_version=version)

    def maintain(self):
        import lance

        # Commit a new version first, because Lance keeps files that are newer than its latest version.
        lance.write_dataset(rows(), "table", mode="append")
        lance.dataset("table").cleanup_old_versions(timedelta(0), delete_unverified=True)

    def read(self):
        import lance

        return lance.dataset("table").to_table()["id"].to_pylist()


class Icechunk(Format):
    #: Use large chunks, because Icechunk inlines small ones in its manifests instead of writing separate files.
    CHUNK = 1000

    def repository(self):
        import icechunk

        return icechunk.Repository.open_or_create(icechunk.local_filesystem_storage("table"))

    def create(self):
        import zarr

        session = self.repository().writable_session("main")
        shape, chunks = (2, self.CHUNK), (1, self.CHUNK)
        zarr.create_array(session.store, name="ids", shape=shape, chunks=chunks, dtype="int64", compressors=None)[0] = 1
        session.commit("first row")

    def write(self):
        import zarr

        session = self.repository().writable_session("main")
        zarr.open_array(session.store, path="ids")[1] = 2
        pause()
        session.commit("second row")

    def maintain(self):
        self.repository().garbage_collect(datetime.now(UTC))

    def read(self):
        import zarr

        return zarr.open_array(self.repository().readonly_session("main").store, path="ids", mode="r")[:, 0].tolist()


class IcechunkRollback(Icechunk):
    """A job rolls back an incorrect value, 9, while a writer is about to commit the adjacent cell with a rebase.

    Both cells are in one chunk, and the writer's copy still contains the 9. No commit that survives the rollback has
    written that chunk, so Icechunk detects no conflict.
    """

    #: The rollback runs last, so it also removes the writer's value.
    whole = (1,)
    damaged = "damaged (1, 2, 9)"
    functions = {"write": "write", "maintain": "write"}

    def create(self):
        import zarr

        repository = self.repository()
        session = repository.writable_session("main")
        zarr.create_array(session.store, name="ids", shape=4, chunks=(2,), dtype="int64")[0] = 1
        repository.create_tag("good", session.commit("first value"))
        session = repository.writable_session("main")
        zarr.open_array(session.store, path="ids")[2] = 9
        session.commit("wrong value")

    def write(self):
        import icechunk
        import zarr

        session = self.repository().writable_session("main")
        zarr.open_array(session.store, path="ids")[3] = 2
        pause()
        session.commit("next value", rebase_with=icechunk.ConflictDetector())

    def maintain(self):
        repository = self.repository()
        repository.reset_branch("main", repository.lookup_tag("good"))

    def read(self):
        import zarr

        cells = zarr.open_array(self.repository().readonly_session("main").store, path="ids", mode="r")[:]
        return [value for value in cells.tolist() if value]


class IcechunkShift(IcechunkRollback):
    """A job shifts all cells back by one position, while a writer is about to commit one of them with a rebase.

    That cell's chunk was empty, so Icechunk detects no conflict. The writer's value stays at its old index, which now
    means something else.
    """

    #: The indexes of the values 1 and 2 after the shift. They're written at indexes 1 and 2.
    whole = (0, 1)
    damaged = "damaged (0, 2)"

    def create(self):
        import zarr

        session = self.repository().writable_session("main")
        zarr.create_array(session.store, name="ids", shape=4, chunks=(1,), dtype="int64")[1] = 1
        session.commit("first value")

    def write(self):
        import icechunk
        import zarr

        session = self.repository().writable_session("main")
        zarr.open_array(session.store, path="ids")[2] = 2
        pause()
        session.commit("next value", rebase_with=icechunk.ConflictDetector())

    def maintain(self):
        session = self.repository().writable_session("main")
        session.shift_array("/ids", (-1,))
        session.commit("shift")

    def read(self):
        import zarr

        cells = zarr.open_array(self.repository().readonly_session("main").store, path="ids", mode="r")[:]
        return [place for place, value in enumerate(cells.tolist()) if value]


class DuckLake(Format):
    CATALOG = "sqlite:///catalog"

    def create(self):
        import ducklake
        import polars

        with ducklake.create(self.CATALOG, data_path=f"{Path.cwd()}/table/") as lake:
            table = lake.create_table("orders", {"id": ducklake.Int64()})
            table.set_metadata(data_inlining_row_limit=0)  # Otherwise small writes are inlined in the catalog.
            table.write_polars(polars.from_arrow(rows(1)))

    def write(self):
        import ducklake
        import polars

        with ducklake.connect(self.CATALOG) as lake, lake.transaction() as transaction:
            transaction.table("orders").write_polars(polars.from_arrow(rows(2)))
            pause()

    def maintain(self):
        import ducklake

        with ducklake.connect(self.CATALOG) as lake:
            lake.delete_orphaned_files(cleanup_all=True)

    def read(self):
        import ducklake

        return ducklake.connect(self.CATALOG).table("orders").read_polars()["id"].to_list()


class Iceberg(Format):
    """Maintenance expires the first snapshot while the writer rolls back to it."""

    paused_job = "maintain"

    def catalog(self):
        from pyiceberg.catalog.sql import SqlCatalog

        return SqlCatalog("default", uri="sqlite:///catalog", warehouse=f"file://{Path.cwd()}")

    def create(self):
        self.catalog().create_namespace("shop")
        table = self.catalog().create_table("shop.orders", rows().schema)
        table.append(rows(1))
        table.append(rows(2))

    def write(self):
        table = self.catalog().load_table("shop.orders")
        first = table.current_snapshot().parent_snapshot_id
        # Once the snapshot has expired, there's nothing to roll back to, and the table keeps both rows.
        if first and table.snapshot_by_id(first):
            table.manage_snapshots().rollback_to_snapshot(first).commit()

    def maintain(self):
        expiry = self.catalog().load_table("shop.orders").maintenance.expire_snapshots().older_than(datetime.now(UTC))
        pause()
        expiry.commit()

    def read(self):
        return self.catalog().load_table("shop.orders").scan().to_arrow()["id"].to_pylist()


FORMATS = {kind.__name__: kind() for kind in [*Format.__subclasses__(), IcechunkRollback, IcechunkShift]}


def run_job(name, job, locking):
    """Runs one job in this process, and prints its outcome."""
    work = getattr(FORMATS[name], job)
    if job == "read":
        try:
            found = tuple(sorted(work()))
            print("whole" if found == FORMATS[name].whole else f"damaged {found}")
        except Exception as error:
            print(f"damaged ({type(error).__name__})")
        return
    if locking == "no lock":
        work()
        print("done")
        return

    sys.path.insert(0, ".")
    import leaselock
    import orders

    if locking == "without history":
        orders.may_still_write = lambda _: False
    try:
        getattr(orders, FORMATS[name].functions[job])(work)
        print("done")
    except leaselock.Lost:
        print("lost")
    except RuntimeError as error:
        print(error)


if __name__ == "__main__":
    run_job(*sys.argv[1:])

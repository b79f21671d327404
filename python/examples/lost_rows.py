"""Counts the rows that tables lose when four processes write concurrently, with and without `store.lock`.

    python lost_rows.py [--rows N] [--svg FILE]

Runs in a temporary directory, and skips tables whose packages aren't installed.
"""

import argparse
import importlib
import multiprocessing
import os
import sys
import tempfile
from concurrent.futures import ProcessPoolExecutor
from contextlib import nullcontext
from threading import Barrier
from typing import Any, NamedTuple, Union

import leaselock

WRITERS = 4
begin: Barrier  # makes the writer processes start together


def package(name: str) -> Any:
    try:
        return importlib.import_module(name)
    except ImportError:
        return None


deltalake, duckdb, lance, polars = map(package, ["deltalake", "duckdb", "lance", "polars"])
pyarrow, dataset, zarr = map(package, ["pyarrow", "pyarrow.dataset", "zarr"])


class Delta:
    title = "Delta Lake: read, concatenate, overwrite"
    needs = {"deltalake==1.8.0": deltalake, "pyarrow==26.0.1": pyarrow}

    def create(self, path: str, rows: int) -> None:
        deltalake.write_deltalake(path, table())

    def read(self, path: str) -> Any:
        return deltalake.DeltaTable(path).to_pyarrow_table(engine="datafusion")

    def add(self, path: str, row: int, token: int) -> None:
        deltalake.write_deltalake(path, pyarrow.concat_tables([self.read(path), table(row)]), mode="overwrite")


class Lance:
    title = "Lance: read, concatenate, overwrite"
    needs = {"pylance==15.0.0": lance, "pyarrow==26.0.1": pyarrow}

    def create(self, path: str, rows: int) -> None:
        lance.write_dataset(table(), path)

    def read(self, path: str) -> Any:
        return lance.dataset(path).to_table()

    def add(self, path: str, row: int, token: int) -> None:
        lance.write_dataset(pyarrow.concat_tables([self.read(path), table(row)]), path, mode="overwrite")


class Zarr:
    title = "Zarr: cells of one chunk"
    needs = {"zarr==3.1.6": zarr}

    def create(self, path: str, rows: int) -> None:
        zarr.create_array(path, shape=rows, chunks=rows, dtype="bool", fill_value=False)

    def read(self, path: str) -> Any:
        return [cell for cell in zarr.open_array(path)[:] if cell]

    def add(self, path: str, row: int, token: int) -> None:
        zarr.open_array(path)[row] = True


class Directory:
    title = "pyarrow: write_dataset into one directory"
    needs = {"pyarrow==26.0.1": dataset}

    def create(self, path: str, rows: int) -> None:
        os.mkdir(path)

    def read(self, path: str) -> Any:
        return dataset.dataset(path).to_table()

    def add(self, path: str, row: int, token: int) -> None:
        name = f"{token}-{{i}}.parquet"  # the lock isn't enough: each writer needs unique file names
        dataset.write_dataset(
            table(row), path, format="parquet", basename_template=name, existing_data_behavior="overwrite_or_ignore"
        )


class Parquet:
    title = "polars: one Parquet file, read and replaced"
    needs = {"polars==2.2.0": polars}

    def create(self, path: str, rows: int) -> None:
        polars.DataFrame({"row": []}, {"row": polars.Int64}).write_parquet(path)

    def read(self, path: str) -> Any:
        with open(path, "rb") as file:
            return polars.read_parquet(file)

    def add(self, path: str, row: int, token: int) -> None:
        new = f"{path}-{row}"
        polars.concat([self.read(path), polars.DataFrame({"row": [row]})]).write_parquet(new)
        os.replace(new, path)  # atomic, like a write to a bucket


class DuckDB:
    title = "DuckDB: open, insert, close"
    needs = {"duckdb==2.0.1": duckdb}

    def create(self, path: str, rows: int) -> None:
        with duckdb.connect(path) as database:
            database.execute("CREATE TABLE t (row INTEGER)")

    def read(self, path: str) -> Any:
        with duckdb.connect(path) as database:
            return database.execute("FROM t").fetchall()

    def add(self, path: str, row: int, token: int) -> None:
        with duckdb.connect(path) as database:
            database.execute("INSERT INTO t VALUES (?)", [row])


Table = Union[Delta, Lance, Zarr, Directory, Parquet, DuckDB]
TABLES: list[Table] = [Delta(), Lance(), Zarr(), Directory(), Parquet(), DuckDB()]


def table(*rows: int) -> Any:
    return pyarrow.table({"row": pyarrow.array(rows, pyarrow.int64())})


class Result(NamedTuple):
    kept: int
    lost: int  # rows that were written without an error, but are missing at the end
    errors: int

    def __str__(self) -> str:
        return f"{self.lost} lost" + (f", {self.errors} errors" if self.errors else "")


def meet(barrier: Barrier) -> None:
    global begin
    begin = barrier


def write(kind: Table, path: str, url: str, rows: range, locked: bool) -> int:
    """Adds rows one at a time, and returns how many writes raised no error. Runs in its own process."""
    lock = leaselock.open(url).lock(type(kind).__name__, polling=leaselock.Polling.fast())
    written = 0
    begin.wait(60)
    for row in rows:
        try:
            with lock if locked else nullcontext() as guard:
                kind.add(path, row, guard.token or 0 if guard else 0)
            written += 1
        except Exception:  # each package raises its own exception types
            if locked:
                raise
    return written


def measure(writers: ProcessPoolExecutor, kind: Table, folder: str, rows: int, locked: bool) -> Result:
    path = f"{folder}/{type(kind).__name__}-{locked}"
    kind.create(path, WRITERS * rows)
    shares = [range(first, first + rows) for first in range(0, WRITERS * rows, rows)]
    working = [writers.submit(write, kind, path, f"file://{folder}/locks", share, locked) for share in shares]
    written = sum(work.result() for work in working)
    kept = len(kind.read(path))
    return Result(kept, written - kept, WRITERS * rows - written)


STYLE = """
text{font:14px Arial,Helvetica,"Liberation Sans",sans-serif;fill:#1e293b}.s{font-size:13px;fill:#475569}
.title{font-size:17px;font-weight:600}
.card{fill:#f8fafc;stroke:#cbd5e1}.kept{fill:#2563eb}.lost{fill:#dc2626}.errors{fill:#94a3b8}
@media (prefers-color-scheme:dark){text{fill:#e2e8f0}.s{fill:#a3b1c6}.card{fill:#0f172a;stroke:#475569}}
"""


def picture(results: dict[str, tuple[Result, Result]], rows: int) -> str:
    height, width = 88 + 52 * len(results), 340
    heading = f"What becomes of {rows} rows that {WRITERS} processes write to one table at the same time"
    shapes = [f'<text x="20" y="32" class="title">{heading}</text>']
    legend = [(20, "kept", "in the table"), (130, "lost", "lost without an error"), (290, "errors", "write failed")]
    for x, name, meaning in legend:
        shapes.append(f'<rect x="{x}" y="47" width="10" height="10" class="{name}"/>')
        shapes.append(f'<text x="{x + 15}" y="57" class="s">{meaning}</text>')
    for number, (title, both) in enumerate(results.items()):
        y = 80 + 52 * number
        shapes.append(f'<text x="20" y="{y + 22}">{title}</text>')
        for label, result in zip(("no lock", "with a lock"), both, strict=True):
            x = 400
            shapes.append(f'<text x="{x - 8}" y="{y + 12}" class="s" text-anchor="end">{label}</text>')
            for name, count in result._asdict().items():
                length = round(width * count / rows)
                shapes.append(f'<rect x="{x}" y="{y}" width="{length}" height="15" class="{name}"/>')
                x += length
            shapes.append(f'<text x="{x + 8}" y="{y + 12}" class="s">{result}</text>')
            y += 19
    card = f'<rect x=".5" y=".5" width="899" height="{height - 1}" rx="10" class="card"/>'
    size = f'viewBox="0 0 900 {height}" width="900" height="{height}"'
    start = f'<svg xmlns="http://www.w3.org/2000/svg" {size} role="img"><title>{heading}</title><style>{STYLE}</style>'
    return "\n".join([start, card, *shapes, "</svg>\n"])


def main() -> None:
    options = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    options.add_argument("--rows", type=int, default=8, help="rows of each process (default: 8)")
    options.add_argument("--svg", metavar="FILE", help="also draw the result")
    given = options.parse_args()
    spawn = multiprocessing.get_context("spawn")
    results = {}
    print(f"{WRITERS} processes write {given.rows} rows each:\n")
    print(f"{'':46}{'without a lock':22}under store.lock")
    with (
        tempfile.TemporaryDirectory() as folder,
        ProcessPoolExecutor(WRITERS, spawn, meet, (spawn.Barrier(WRITERS),)) as writers,
    ):
        os.mkdir(f"{folder}/locks")
        for kind in TABLES:
            if None in kind.needs.values():
                print(f"{kind.title:46}not measured: pip install {' '.join(kind.needs)}")
                continue
            print(f"{kind.title:46}", end="", flush=True)
            without = measure(writers, kind, folder, given.rows, locked=False)
            print(f"{without!s:22}", end="", flush=True)
            locked = measure(writers, kind, folder, given.rows, locked=True)
            print(locked)
            results[kind.title] = without, locked
    if given.svg:
        with open(given.svg, "w") as file:
            file.write(picture(results, WRITERS * given.rows))
    if any(locked.lost for _, locked in results.values()):
        sys.exit("rows are missing in spite of the lock")


if __name__ == "__main__":
    main()

"""Several processes append to one Parquet table. The lock and the fence prevent lost and duplicate rows.

Each batch is written to a new file, and a manifest lists the table's files. The fence protects only the manifest: a
writer that was frozen can leave an unused file behind, but the store rejects its manifest update. The manifest also
records which batch each file holds, so a writer that restarts after a failure adds only the missing batches.
"""

import io
import json
import multiprocessing
import os
import sys
import tempfile
from typing import Optional

import pyarrow
import pyarrow.parquet

import leaselock

MANIFEST = "tables/events/manifest.json"


def append(url: str, writer: int, batches: int) -> None:
    store = leaselock.open(url)
    for batch in range(batches):
        rows = pyarrow.table({"writer": [writer] * 3, "batch": [batch] * 3, "row": [0, 1, 2]})
        data = io.BytesIO()
        pyarrow.parquet.write_table(rows, data)
        with store.lock("tables/events", ttl=30, timeout=120) as guard:
            fence = guard.fence()
            manifest = fence.claim(MANIFEST)
            files = json.loads(manifest.data) if manifest.data else {}
            batch_id = f"{writer}/{batch}"
            if batch_id in files:
                continue
            name = f"tables/events/part-{guard.token}.parquet"
            fence.put_new(name, data.getvalue())
            manifest.put(json.dumps({**files, batch_id: name}).encode())


def read(url: str) -> pyarrow.Table:
    store = leaselock.open(url)
    files = json.loads(store.objects().read(MANIFEST) or b"{}")
    return pyarrow.concat_tables([table(store.objects().read(name)) for name in files.values()])


def table(data: Optional[bytes]) -> pyarrow.Table:
    # If Arrow reads from a Python file object, its threads can abort the process at exit (apache/arrow#34314).
    return pyarrow.parquet.ParquetFile(pyarrow.BufferReader(data), pre_buffer=False).read(use_threads=False)


if __name__ == "__main__":
    url = os.environ.get("LEASELOCK_STORE") or f"file://{tempfile.mkdtemp()}"
    writers, batches = 4, 3
    context = multiprocessing.get_context("spawn")
    processes = [context.Process(target=append, args=(url, number, batches)) for number in range(writers)]
    for process in processes:
        process.start()
    for process in processes:
        process.join()
    if any(process.exitcode for process in processes):
        sys.exit("a writer has failed")
    rows = read(url).to_pylist()
    expected = {(writer, batch, row) for writer in range(writers) for batch in range(batches) for row in range(3)}
    found = [(row["writer"], row["batch"], row["row"]) for row in rows]
    assert len(found) == len(set(found)) and set(found) == expected, "rows are lost or duplicated"
    print(f"{len(found)} rows of {writers} writers, each exactly once")

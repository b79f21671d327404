# Loads the files in in/ in chunks of about 100. See docs/tools/each.md. `load` is your work for one file.
#
# Use chunks only for a complete list. Adding or removing a file changes its chunk, whose other files then run again,
# even while another worker is loading them. Changing this recipe within a batch repeats all of the batch. One bad file
# fails its whole chunk, so the chunk's other files are repeated or never reached.
import json
import os
import zlib
from collections.abc import Iterator

from my_job import load

import leaselock

store = leaselock.open(os.environ["LEASELOCK_STORE"])


def split(files: list[str]) -> Iterator[str]:
    """Ends a chunk after a name whose hash says so, or at 50,000 bytes. With a count, a new file would shift them."""
    chunk: list[str] = []
    size = 0
    for file in files:
        length = len(json.dumps(file)) + len(", ")
        if chunk and (zlib.crc32(os.fsencode(chunk[-1])) % 100 == 0 or size + length > 50_000):
            yield json.dumps(chunk)
            chunk, size = [], 0
        chunk.append(file)
        size += length
    if chunk:
        yield json.dumps(chunk)


def load_chunk(chunk: str, guard: leaselock.Run) -> None:
    for file in json.loads(chunk):
        guard.check()  # if the lease was lost, another worker has this chunk
        load(file)


files = sorted(name for name in os.listdir("in") if not name.startswith("."))
store.each("import/12").run(list(split(files)), load_chunk)

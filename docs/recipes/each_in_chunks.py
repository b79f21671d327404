# Loads the files in in/ in chunks of 100. See docs/tools/each.md. `load` is your work for one file.
#
# Use chunks only for a complete list. Adding or removing a file changes the chunks after it, so they all run again,
# even while another worker is loading the same files. One bad file fails its whole chunk, so the chunk's other files
# are repeated or never reached.
import json
import os

from my_job import load

import leaselock

store = leaselock.open(os.environ["LEASELOCK_STORE"])


def load_chunk(chunk: str) -> None:
    for file in json.loads(chunk):
        load(file)


files = sorted(name for name in os.listdir("in") if not name.startswith("."))
chunks = [json.dumps(files[i : i + 100]) for i in range(0, len(files), 100)]
store.each("import/12").run(chunks, load_chunk)

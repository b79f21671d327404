#!/usr/bin/env python3
"""Fills a store with the CLI of commit ede1e8c7, and prints its objects as JSON for `old_store/ede1e8c7.rs`.

These commands wrote `ede1e8c7.json`. Never regenerate that file.

Build that CLI, and run this script on Linux, with `curl`, `ip` and `minio` on PATH:

    git worktree add ../old ede1e8c7
    cargo build --manifest-path ../old/Cargo.toml -p leaselock-cli
    unshare --map-root-user --uts --net --pid --fork --mount-proc \\
        tests/it/format/write_ede1e8c7.py ../old/target/debug/leaselock > STORE.json
"""

import json
import os
import sys
import time

from old_bucket import Cli, download, empty_bucket, keys

FAIL = ["sh", "-c", "echo 'no such table' >&2; echo '^^^' >&2; exit 3"]
PERIOD_SECONDS = 10


def load(cli: Cli, job: str, *command: str, expect: int = 0) -> None:
    cli.call("run", "--once-per", f"{PERIOD_SECONDS}s", "--keep-stderr", job, "--", *command, expect=expect)


def leave(cursor: int) -> list[str]:
    return ["sh", "-c", f'echo {cursor} >"$LEASELOCK_CURSOR_FILE"']


def wait_for_next_period() -> None:
    time.sleep(PERIOD_SECONDS - time.time() % PERIOD_SECONDS + 0.5)


def write_cursors(cli: Cli) -> None:
    wait_for_next_period()
    for job in ("load/done", "load/failed", "load/forgotten"):
        load(cli, job, *leave(100))

    wait_for_next_period()
    load(cli, "load/done", *leave(200))
    load(cli, "load/failed", *FAIL, expect=3)
    load(cli, "load/forgotten", *leave(200))
    cli.call("forget", "--force", "load/forgotten")


def write_batches(cli: Cli) -> None:
    fail_on_7 = ["sh", "-c", f'test "$0" != 7 || {{ {FAIL[2]}; }}']
    items = "\n".join(map(str, range(20)))
    cli.call("each", "--keep-stderr", "sales", "--", *fail_on_7, stdin=items, expect=123)

    # The second call surveys the finished items, and stores summaries.
    for _ in range(2):
        cli.call("each", "import", "--", "true", stdin=items)


def main() -> None:
    if os.getpid() != 1:
        sys.exit(__doc__)
    cli = Cli(sys.argv[1])
    with empty_bucket():
        write_batches(cli)
        write_cursors(cli)
        store = {"objects": [download(key) for key in keys()]}
    print(json.dumps(store, indent=1))


if __name__ == "__main__":
    main()

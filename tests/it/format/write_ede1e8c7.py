#!/usr/bin/env python3
"""Fills a store with the CLI of commit ede1e8c7, and prints its objects as JSON for `old_store/ede1e8c7.rs`.

These commands wrote `ede1e8c7.json`. Never regenerate that file.

Build that CLI, and run this script on Linux, with `curl`, `ip` and `minio` on PATH:

    git worktree add ../old ede1e8c7
    cargo build --manifest-path ../old/Cargo.toml -p leaselock-cli
    unshare --map-root-user --uts --net --pid --fork --mount-proc \\
        tests/it/format/write_ede1e8c7.py ../old/target/debug/leaselock > STORE.json
"""

import os
import sys

from old_bucket import Cli, empty_bucket, print_objects
from old_work import FAIL, leave, load, wait_for_next_period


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
        print_objects()


if __name__ == "__main__":
    main()

#!/usr/bin/env python3
"""Fills a store with the CLI of commit 0141f717, and prints its objects as JSON for `old_store/commit_0141f717.rs`.

This script wrote `0141f717.json`. Never regenerate that file.

Build that CLI, and run this script on Linux, with `curl`, `ip` and `minio` on PATH:

    git worktree add ../old 0141f717
    cargo build --manifest-path ../old/Cargo.toml -p leaselock-cli
    unshare --map-root-user --uts --net --pid --fork --mount-proc \\
        tests/it/format/write_0141f717.py ../old/target/debug/leaselock > STORE.json
"""

import os
import sys

from old_bucket import Cli, empty_bucket, print_objects
from old_work import FAIL, crash, leave, load, once, wait_for_next_period


def write_payments(cli: Cli) -> None:
    once(cli, "paid/1", "true", fingerprint="12.99")
    once(cli, "unpaid/failed", *FAIL, fingerprint="12.99", expect=3)
    crash(cli, "unpaid/crashed", fingerprint="12.99")


def write_lost_runs(cli: Cli) -> None:
    for key in ("steps/reset", "steps/repaired"):
        crash(cli, key)
        cli.call("break", "--force", "--now", key)
    cli.call("forget", "--force", "steps/reset")
    cli.call("forget", "--max-keys", "1", "steps/repaired")


def write_cursors(cli: Cli) -> None:
    for cursor in (100, 200):
        wait_for_next_period()
        for job in ("load/done", "load/rewound"):
            load(cli, job, *leave(cursor))

    cli.call("forget", "--force", "--cursor", "50", "load/rewound")
    cli.call("forget", "--force", "--cursor", "7", "load/new")


def main() -> None:
    if os.getpid() != 1:
        sys.exit(__doc__)
    cli = Cli(sys.argv[1])
    with empty_bucket():
        write_payments(cli)
        write_lost_runs(cli)
        write_cursors(cli)
        print_objects()


if __name__ == "__main__":
    main()

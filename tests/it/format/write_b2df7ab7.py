#!/usr/bin/env python3
"""Fills a store with the CLI of commit b2df7ab7, and prints its objects as JSON for `old_store/b2df7ab7.rs`.

This script wrote `b2df7ab7.json`. Never regenerate that file.

Build that CLI, and run this script on Linux, with `curl`, `ip` and `minio` on PATH:

    git worktree add ../old b2df7ab7
    cargo build --manifest-path ../old/Cargo.toml -p leaselock-cli
    unshare --map-root-user --uts --net --pid --fork --mount-proc \\
        tests/it/format/write_b2df7ab7.py ../old/target/debug/leaselock > STORE.json
"""

import json
import os
import subprocess
import sys

from old_bucket import Cli, download, empty_bucket, keys, wait_until

FAIL = ["sh", "-c", "echo disk full >&2; exit 3"]
DAILY = ["run", "--once-per", "@daily", "--timezone", "Asia/Kolkata"]


def write_work(cli: Cli) -> None:
    cli.call("run", "--once", "--fingerprint", '\ufeff{"to": "A", "cents": 1299}', "pay/marked", "--", "true")

    cli.call("run", "--exclusive", "table", "--", *FAIL, expect=3)
    cli.call("run", "--shared", "table", "--", "true")

    cli.call(*DAILY, "--keep-stderr", "nightly", "--", *FAIL, expect=3)

    # The second call surveys the finished items, and stores summaries if there are many.
    fail_on_7 = ["sh", "-c", 'test "$0" != 7 || { echo bad row >&2; exit 3; }']
    items = "\n".join(map(str, range(20)))
    for _ in range(2):
        cli.call("each", "--keep-stderr", "import", "--", *fail_on_7, stdin=items, expect=123)


def start_waiting_job(cli: Cli) -> subprocess.Popen[bytes]:
    """Starts a scheduled job that waits for a held lock, and returns once it has announced that."""
    cli.call("acquire", "--ttl", "1h", "database")
    inner = cli.command("run", "database", "--", "true")
    job = subprocess.Popen(cli.command(*DAILY, "--ttl", "1h", "report", "--", *inner), stdout=sys.stderr)
    wait_until(lambda: any("/=waiting/" in key and "database" in download(key)["body"] for key in keys()))
    return job


def main() -> None:
    if os.getpid() != 1:
        sys.exit(__doc__)
    cli = Cli(sys.argv[1])
    with empty_bucket():
        write_work(cli)
        job = start_waiting_job(cli)
        store = {"objects": [download(key) for key in keys()]}
        job.kill()
        job.wait()
    print(json.dumps(store, indent=1))


if __name__ == "__main__":
    main()

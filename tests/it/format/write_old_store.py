#!/usr/bin/env python3
"""Fills a store with every kind of object that commit 5d9bb861 writes, and prints them as JSON for `old_store.rs`.

This script wrote `format_1.json`. Never regenerate that file.

Build the CLI and the Python package of that commit, and activate the environment that has the package:

    git worktree add ../old 5d9bb861
    cargo build --manifest-path ../old/Cargo.toml -p leaselock-cli
    python3 -m venv ../old/venv && . ../old/venv/bin/activate && pip install ../old/python

Then run this script on Linux, with `curl`, `ip` and `minio` on PATH:

    unshare --map-root-user --uts --net --pid --fork --mount-proc \\
        tests/it/format/write_old_store.py ../old/target/debug/leaselock > STORE.json

The namespaces keep the host's name out of the data, give MinIO a private port, and end any process that's left over.
"""

import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

import leaselock
from old_bucket import ADDRESS, OWNER, STORE, Cli, download, empty_bucket, keys, s3, wait_until


def crash(acquire: Callable[[leaselock.Store], object], is_stored: Callable[[], object]) -> None:
    """Calls `acquire` in a child process, and kills the child once `is_stored` holds."""
    child = os.fork()
    if child == 0:
        _guard = acquire(leaselock.open(STORE))
        signal.pause()
    wait_until(is_stored)
    os.kill(child, signal.SIGKILL)
    os.waitpid(child, 0)


def has_holder(name: str) -> Callable[[], object]:
    return lambda: json.loads(download(f"{name}.lock")["body"])["holders"]


def crash_in_queue(name: str) -> None:
    crash(
        lambda store: store.lock(name, fair=True, ttl=3600, owner=OWNER).acquire(),
        lambda: "wanted_since" in download(f"{name}.lock")["body"],
    )


def write_crashes(cli: Cli) -> None:
    """Leaves the entries and tickets of dead processes. This forks, so it must run before we open a store."""
    hour = {"ttl": 3600, "owner": OWNER}

    cli.call("run", "crashed", "--", "true")
    crash(
        lambda store: store.lock("crashed", payload={"cursor": 7}, note="shard 4", **hour).acquire(),
        has_holder("crashed"),
    )

    crash(lambda store: store.lock("broken", **hour).acquire(), has_holder("broken"))

    cli.call("run", "--exclusive", "table", "--", "true")
    crash(lambda store: store.read_lock("table", **hour).acquire(), has_holder("table"))

    cli.call("run", "--limit", "2", "pool", "--", "true")
    cli.call("resize", "pool", "3")
    crash(lambda store: store.semaphore("pool", 3, permits=2, **hour).acquire(), has_holder("pool"))

    crash(lambda store: store.election("leader", payload={"port": 80}, **hour).acquire(), has_holder("leader"))

    crash(lambda store: store.once("pay/crashed", **hour).start(), has_holder("pay/crashed"))

    cli.call("acquire", "--ttl", "1h", "queued")
    crash_in_queue("queued")

    # The holder's release admits the dead waiter under its ticket.
    holder = subprocess.Popen(cli.command("run", "--fair", "admitted", "--", "cat"), stdin=subprocess.PIPE)
    wait_until(has_holder("admitted"))
    crash_in_queue("admitted")
    holder.communicate()


def write_work(cli: Cli) -> None:
    """Runs keys, scheduled jobs and a batch."""
    fail = ["sh", "-c", "echo disk full >&2; exit 3"]
    cli.call("run", "--once", "pay/failed", "--", *fail, expect=3)
    for _ in range(2):
        cli.call("run", "--once", "--max-attempts", "2", "pay/given-up", "--", *fail, expect=3)

    job = ["run", "--once-per", "@daily", "--timezone", "UTC", "--keep-stderr", "nightly", "--"]
    cli.call(*job, *fail, expect=3)
    cli.call(*job, "true")

    # A job's second period keeps the first period's success.
    job = ["run", "--once-per", "* * * * *", "--timezone", "UTC", "minutely", "--"]
    cli.call(*job, "true")
    time.sleep(61 - time.time() % 60)
    cli.call(*job, *fail, expect=3)

    fail_on_b = ["sh", "-c", 'test "$0" != "in/b c.csv" || { echo bad row >&2; exit 3; }']
    # The second call summarises the finished items in the batch's record, which it does only if there are many.
    items = ["in/b c.csv", "é", *map(str, range(18))]
    for _ in range(2):
        cli.call("each", "--keep-stderr", "import", "--", *fail_on_b, stdin="\n".join(items), expect=123)


def write_with_the_package() -> None:
    store = leaselock.open(STORE)

    with store.lock("café/free", owner=OWNER) as guard:
        guard.set_payload({"cursor": 918})
    with store.lock("café/free", owner=OWNER) as guard:
        guard.mark_failed("disk full")

    store.lock("broken").break_lease(force=True, by="operator", reason="hung")

    store.once("pay/done", owner=OWNER, fingerprint={"cents": 1299, "to": "A"}).run(lambda: {"receipt": "A-17"})
    store.once("pay/retained", owner=OWNER, retention=7 * 86400).run(lambda: "sent")

    # Only the first member is saved.
    members = [store]
    for bucket in ("second", "third"):
        s3(f"http://{ADDRESS}/{bucket}", "--request", "PUT")
        members.append(leaselock.open(f"s3://{bucket}"))
    with leaselock.Quorum(members).lock("spread", owner=OWNER):
        wait_until(has_holder("spread"))
    wait_until(lambda: not has_holder("spread")())

    objects = store.objects(allow_padding=True)
    with store.lock("writer", owner=OWNER) as guard:
        fence = guard.fence(objects)
        fence.claim("data/state.json").put(b'{"rows": 1}\n')
        fence.claim("data/rows.csv").put(b"a,b\n")
        fence.claim("data/empty.json")
    for _ in range(2):
        objects.update(
            "data/count.json", lambda old: json.dumps({"n": json.loads(old)["n"] + 1 if old else 1}).encode()
        )


def main() -> None:
    if os.getpid() != 1:
        sys.exit(__doc__)
    cli = Cli(sys.argv[1])
    with empty_bucket():
        write_work(cli)
        write_crashes(cli)
        # This lease's token is below the one that claims the fenced objects.
        cli.call("acquire", "--ttl", "1h", "--handle", "handle.json", "deploy")
        write_with_the_package()
        store = {"handle": Path("handle.json").read_text(), "objects": [download(key) for key in keys()]}
    print(json.dumps(store, indent=1))


if __name__ == "__main__":
    main()

#!/usr/bin/env python3
"""Lets the CLI of commit 0141f717 rewrite a newer CLI's records, and prints them as JSON for `old_store/shared.rs`.

This script wrote `shared_0141f717.json`, with the CLI that introduced `fingerprinted`. Never regenerate it.

Build both CLIs, and run this script as `write_0141f717.py` describes, with the newer CLI as its second argument.
"""

import os
import sys

from old_bucket import Cli, empty_bucket, print_objects
from old_work import FAIL, crash, leave, load, once, wait_for_next_period


def write_payments(old: Cli, new: Cli) -> None:
    crash(new, "taken-over/1", fingerprint="12.99", ttl="5s")
    old.call("run", "--once", "--wait", "1m", "taken-over/1", "--", *FAIL, expect=3)

    for key in ("paid/1", "succeeded/1", "reset/1", "failed-again/1"):
        once(new, key, *FAIL, fingerprint="12.99", expect=3)
    once(old, "paid/1", "true", fingerprint="12.99")
    once(old, "succeeded/1", "true")
    old.call("forget", "--force", "reset/1")
    old.call("forget", "--force", "failed-again/1")
    once(old, "failed-again/1", *FAIL, expect=3)


def write_cursor(old: Cli, new: Cli) -> None:
    wait_for_next_period()
    load(old, "load/orders", *leave(100))
    new.call("forget", "--force", "--cursor", "50", "load/orders")
    load(old, "load/orders", "sh", "-c", 'echo 50 | cmp - "$LEASELOCK_CURSOR_FILE" && exit 3', expect=3)


def main() -> None:
    if os.getpid() != 1:
        sys.exit(__doc__)
    old, new = Cli(sys.argv[1]), Cli(sys.argv[2])
    with empty_bucket():
        write_payments(old, new)
        write_cursor(old, new)
        print_objects()


if __name__ == "__main__":
    main()

"""A barrier: jobs wait until every member of a group has finished a step.

Each member completes a `once` key, and a waiter counts the completed keys. The waiter doesn't have to be a member.

A member that restarts and arrives again counts only once, provided that it keeps its name, so name members after their
part of the work, not their host. Keys stay done, so use a different barrier name for each step of each run.

`python barrier.py STORE NAME MEMBER COUNT` arrives at NAME as MEMBER, and exits once COUNT members have arrived.
"""

from __future__ import annotations

import sys
import time

import leaselock

#: Polling interval in seconds. Each poll costs one listing, plus one read per member that has arrived.
PAUSE = 1


def arrive(store: leaselock.Store, name: str, member: str) -> None:
    store.once(f"{name}/{leaselock.escape(member)}").run(lambda: None)


def count_arrived(store: leaselock.Store, name: str) -> int:
    # The listing also includes members of barriers nested below this name, so filter those out.
    members = [key for key in store.list_once(f"{name}/") if key["name"].rpartition("/")[0] == name]
    return sum(member["state"] == "done" for member in members)


def wait(store: leaselock.Store, name: str, count: int, timeout: float) -> None:
    """Blocks until `count` members have arrived. The timeout avoids waiting forever for a dead member."""
    deadline = time.monotonic() + timeout
    while (arrived := count_arrived(store, name)) < count:
        if time.monotonic() >= deadline:
            raise TimeoutError(f"only {arrived} of {count} members have arrived at {name}")
        time.sleep(PAUSE)


def main() -> None:
    url, name, member, count = sys.argv[1:]
    store = leaselock.open(url)
    arrive(store, name, member)
    wait(store, name, int(count), timeout=600)
    print(f"all {count} members have arrived at {name}")


if __name__ == "__main__":
    main()

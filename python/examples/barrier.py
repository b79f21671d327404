"""Jobs wait until all members of a group are done with a step.

Each member finishes a `once` key, and a waiter counts the keys that are done. A member that is restarted and
arrives again still counts once, if it keeps its name. So name it after its part of the work, and not after its host.
The waiter need not be a member. The keys stay done, so give each step of each run a name of its own.

`python barrier.py STORE NAME MEMBER COUNT` arrives as MEMBER, and ends when COUNT members have arrived at NAME.
"""

from __future__ import annotations

import sys
import time

import leaselock

#: The polling interval in seconds. Each count costs a listing, and a read for each member that has arrived.
PAUSE = 1


def arrive(store: leaselock.Store, name: str, member: str) -> None:
    store.once(f"{name}/{leaselock.escape(member)}").run(lambda: None)


def count_arrived(store: leaselock.Store, name: str) -> int:
    # The listing also has the members of any barrier whose name is below this one.
    members = [key for key in store.list_once(f"{name}/") if key["name"].rpartition("/")[0] == name]
    return sum(member["state"] == "done" for member in members)


def wait(store: leaselock.Store, name: str, count: int, timeout: float) -> None:
    """Returns when `count` members have arrived. The timeout ends the wait for a member that has died."""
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

"""Workers share 12 numbered pieces of work (shards), while some workers die and new ones join.

Each worker holds a numbered lock, called its seat. It lists the held seats to work out its share of the shards, and
locks those: the second of three workers takes shards 1, 4, 7 and 10. Two workers can briefly see different seats and
want the same shard, but only one gets the shard's lock. A dead worker's seat and shards are freed when their leases
expire.

Run `python shards.py STORE` in several terminals. A worker that loses a lease exits with `Lost`, so arrange for it to
be restarted.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Callable

import leaselock

SHARDS = 12
#: Seconds between rounds. Each round costs one listing, plus one read per seat.
PAUSE = 1


def take_seat(store: leaselock.Store, ttl: float) -> leaselock.Guard:
    number = 0
    while not (seat := store.lock(f"ingest/seats/{number}", ttl=ttl).try_acquire()):
        number += 1
    return seat


def share_of(store: leaselock.Store, seat: leaselock.Guard) -> range:
    held = {lock["name"] for lock in store.list("ingest/seats/") if lock["state"] == "held"}
    seats = sorted(held | {seat.name})
    return range(seats.index(seat.name), SHARDS, len(seats))


def run_worker(store: leaselock.Store, work: Callable[[int, leaselock.Guard], None], ttl: float = 30) -> None:
    """Calls `work` for each of this worker's shards, in an endless loop. The locks are released at process exit."""
    seat = take_seat(store, ttl)
    guards: dict[int, leaselock.Guard] = {}
    while True:
        seat.check()
        share = share_of(store, seat)
        for shard in guards.keys() - share:
            guards.pop(shard).release()
        for shard in share - guards.keys():
            # If the previous worker still holds the shard, retry in the next round.
            if guard := store.lock(f"ingest/shards/{shard}", ttl=ttl).try_acquire():
                guards[shard] = guard

        for shard, guard in guards.items():
            guard.check()
            work(shard, guard)
        time.sleep(PAUSE)


def ingest(shard: int, guard: leaselock.Guard) -> None:
    print(f"working on shard {shard} with the fencing token {guard.token}")


if __name__ == "__main__":
    run_worker(leaselock.open(sys.argv[1]), ingest)

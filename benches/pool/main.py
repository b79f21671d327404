"""Compares a semaphore with the pool of python/examples/pool.py in a busy service. Needs Linux.

    benches/run.sh pool
    benches/run.sh pool --proxy target/debug/fault-proxy --python DIRECTORY --seconds 20

    --proxy PROGRAM      an existing build of fault-proxy
    --python DIRECTORY   a directory from which Python can import an existing build of the package
    --seconds N          how long to measure each of the five rows (default: 60)

Each of 8 processes gets three calls a second, at random times (a Poisson process), and serves each on its own thread.
A call asks for one permit with a timeout of 0.1 s, and holds it for 0.2 s, or for 1 s in the last row. The store is
ministack, behind a proxy that delays each request by 60 ms, and accepts 15 writes a second to one object.

"Shared locks" counts the locks that more than one process held in turn, which is where exclusion was put to the test.

Exits with 1 if a permit had two holders, if a semaphore exceeded its limit, or if a pool of 64 permits serves
less than 98 % of the calls.
"""

import argparse
import contextlib
import dataclasses
import http.client
import itertools
import json
import multiprocessing
import os
import random
import re
import statistics
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from pool import Pool

import leaselock

PROCESSES = 8
CALLS_PER_SECOND = 3
TIMEOUT = 0.1
TARGET = 0.98
#: How many seconds a row may take beyond its calls' arrivals.
PATIENCE = 120


@dataclasses.dataclass(frozen=True)
class Row:
    kind: str
    permits: int
    #: How many seconds a call holds its permit.
    work: float
    seconds: float


@dataclasses.dataclass(frozen=True)
class Hold:
    name: str
    process: int
    #: Times are from `time.monotonic`, which all processes of a Linux host share.
    started: float
    ended: float


@dataclasses.dataclass(frozen=True)
class Call:
    waited: float
    #: None if the call was refused.
    hold: Hold | None


def serve(url: str, row: Row, seed: int, ready: threading.Barrier) -> list[Call]:
    """Runs one process of the service. A seed gives the same arrivals in every row."""
    store = leaselock.open(url)
    name = f"{row.kind}-{row.permits}-{row.work}"
    pool = Pool(store.lock(f"{name}/{number}") for number in range(row.permits))
    semaphore = store.semaphore(name, row.permits, timeout=TIMEOUT)

    def call() -> Call:
        asked = time.monotonic()
        try:
            with pool.permit(TIMEOUT) if row.kind == "pool" else semaphore as guard:
                started = time.monotonic()
                time.sleep(row.work)
                return Call(started - asked, Hold(guard.name, seed, started, time.monotonic()))
        except (leaselock.Timeout, leaselock.Unavailable):
            return Call(time.monotonic() - asked, None)

    # Connect and look up the store check, which a service does only once.
    store.lock(f"start/{seed}").acquire().release()
    # Between these two waits, the parent reads the proxy's counter.
    ready.wait()
    ready.wait()

    arrivals, began = random.Random(seed), time.monotonic()
    offsets = sorted(arrivals.uniform(0, row.seconds) for _ in range(round(row.seconds * CALLS_PER_SECOND)))
    with ThreadPoolExecutor(len(offsets)) as threads:
        calls = []
        for offset in offsets:
            time.sleep(max(0, began + offset - time.monotonic()))
            calls.append(threads.submit(call))
        return [future.result() for future in calls]


def count_requests(url: str) -> int:
    (address,) = re.findall(r"aws_endpoint=http://([^&/]+)", url)
    with contextlib.closing(http.client.HTTPConnection(address, timeout=PATIENCE)) as proxy:
        proxy.request("GET", "/fault-proxy/requests")
        counts: dict[str, int] = json.load(proxy.getresponse())
    return sum(counts.values())


def most_at_once(holds: list[Hold]) -> int:
    changes = sorted([(hold.started, 1) for hold in holds] + [(hold.ended, -1) for hold in holds])
    return max(itertools.accumulate(change for _, change in changes), default=0)


def check_exclusion(row: Row, holds: list[Hold]) -> int:
    """Exits if a lock had too many holders. Returns how many locks were held by more than one process."""
    limit = 1 if row.kind == "pool" else row.permits
    shared = 0
    for name in {hold.name for hold in holds}:
        of_name = [hold for hold in holds if hold.name == name]
        if (holders := most_at_once(of_name)) > limit:
            sys.exit(f"{name} had {holders} holders at once")
        shared += len({hold.process for hold in of_name}) > 1
    return shared


def measure(url: str, row: Row) -> float:
    """Prints a row, and returns the share of the calls that were served."""
    context = multiprocessing.get_context("spawn")
    with context.Manager() as manager, context.Pool(PROCESSES) as processes:
        ready = manager.Barrier(PROCESSES + 1, timeout=PATIENCE)
        results = processes.starmap_async(serve, [(url, row, seed, ready) for seed in range(PROCESSES)])
        ready.wait()
        earlier = count_requests(url)
        ready.wait()
        calls = list(itertools.chain(*results.get(row.seconds + PATIENCE)))
        requests = count_requests(url) - earlier

    holds = [call.hold for call in calls if call.hold]
    shared = check_exclusion(row, holds)
    served = len(holds) / len(calls)
    waits = [1000 * call.waited for call in calls]
    print(
        f"{row.kind:10}{row.permits:8}{row.work:9.1f}{len(calls):8}{served:9.1%}{requests / len(calls):19.1f}"
        f"{statistics.median(waits):17.0f}{max(waits):9.0f}{shared:14}",
        flush=True,
    )
    return served


def main() -> None:
    parser = argparse.ArgumentParser(prog="benches/run.sh pool")
    parser.add_argument("--seconds", type=int, default=60)
    seconds = parser.parse_args().seconds
    if seconds < 1:
        parser.error("--seconds must be at least 1")

    url = os.environ["PEERS_DELAYED_S3"]
    # Run the store check once, or every process would.
    leaselock.open(url).lock("start").acquire().release()

    print("           permits  work, s   calls   served  requests per call  median wait, ms  longest  shared locks")
    rows = [Row(kind, permits, 0.2, seconds) for permits in (64, 16) for kind in ("semaphore", "pool")]
    rows.append(Row("pool", 64, 1.0, seconds))
    served = {row: measure(url, row) for row in rows}
    for row in rows:
        if row.kind == "pool" and row.permits == 64 and served[row] < TARGET:
            sys.exit(f"with work of {row.work} s, the pool of 64 permits served less than {TARGET:.0%} of the calls")


if __name__ == "__main__":
    main()

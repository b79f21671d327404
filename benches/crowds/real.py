#!/usr/bin/env python3
"""Runs scenes from `benches/run.sh crowds` and `speed` in real time, with real processes that use the Python package.

The processes reach an S3 emulator through `fault-proxy`, which delays every request and rate-limits writes to each
object. The package must be importable by `python3`, for example through PYTHONPATH.

    localstack/up.sh ministack && eval "$(localstack/env.sh)"
    cargo build --profile verify -p leaselock-test-support --bin fault-proxy
    benches/crowds/real.py --size 128 --store strict
    benches/crowds/real.py --size 8 --stalls --dates exact --scene once --scene turns

In the `readers` and `lock` scenes, each process makes one call. In `turns`, each process acquires the same lock 16
times. In `once`, each makes 250 payments with new keys.

Expect slower results than in the simulation: the proxy delays reads as much as writes, and the processes and the
emulator all share this host's CPUs. The proxy counts requests by HTTP method, so a listing counts as a GET.

With --bucket, the processes connect directly to the store in LEASELOCK_TEST_BUCKET, and requests aren't counted.
`./test bucket` uses this mode, and deletes the objects afterwards.

Exits with 1 if two processes held the lock at once. With --bucket, it also exits with 1 if any process didn't finish or
didn't acquire its lock.
"""

import argparse
import collections
import contextlib
import dataclasses
import http.client
import json
import multiprocessing
import os
import queue
import re
import statistics
import subprocess
import sys
import time
import uuid
from pathlib import Path

import leaselock

ROOT = Path(__file__).resolve().parents[2]
STORES = ["s3", "gcs", "strict"]
# How long the lock is held in each scene, in seconds.
HOLDS = {"readers": 5, "lock": 0, "turns": 0, "once": 0}
DEFAULT_SCENES = ["readers", "lock"]
# Calls per process, for the scenes that make more than one.
CALLS = {"turns": 16, "once": 250}
# Forked processes share the imported package's memory, which matters when there are a hundred of them.
PROCESSES = multiprocessing.get_context("fork")


@dataclasses.dataclass
class Report:
    """The outcome of one call. Times come from `time.monotonic`, which is shared by all processes on a host."""

    started: float
    # When the lock was acquired, and when the work finished.
    entered: float | None = None
    left: float | None = None
    returned: float | None = None
    failures: list[str] = dataclasses.field(default_factory=list)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--scene", action="append", choices=HOLDS, help="may be repeated (default: the first two)")
    parser.add_argument("--size", type=int, default=128, help="the number of processes (default: 128)")
    parser.add_argument("--store", choices=STORES, default="s3", help="the limit of an object (default: s3)")
    parser.add_argument("--dates", choices=["exact"], help="keep the emulator's dates, instead of the cloud's")
    parser.add_argument("--stalls", action="store_true", help="let one request in a hundred take 1 to 5 s longer")
    parser.add_argument("--seed", default="1", help="chooses the requests that stall (default: 1)")
    parser.add_argument("--limit", type=float, default=400, help="give a scene up after these seconds (default: 400)")
    parser.add_argument(
        "--emulator",
        default=os.environ.get("LEASELOCK_TEST_MINISTACK", ""),
        help="the URL of a bucket on an emulator of S3 (default: $LEASELOCK_TEST_MINISTACK)",
    )
    parser.add_argument(
        "--proxy",
        type=Path,
        default=ROOT / "target/verify/fault-proxy",
        help="the program fault-proxy",
    )
    parser.add_argument("--bucket", action="store_true", help="use $LEASELOCK_TEST_BUCKET, without a proxy")
    options = parser.parse_args()
    if options.bucket:
        return run_on_bucket(os.environ["LEASELOCK_TEST_BUCKET"], options)

    endpoint = re.search(r"aws_endpoint=http://([\d.]+:\d+)", options.emulator)
    if not endpoint:
        parser.error("--emulator needs a URL with an aws_endpoint")
    if not options.proxy.exists():
        parser.error(f"{options.proxy} is missing; --help says how to build it")

    is_safe = True
    cloud = ["--profile", "gcs" if options.store == "gcs" else "s3", "--limits", options.store]
    if options.dates:
        cloud += ["--dates", options.dates]
    if options.stalls:
        cloud += ["--stall-per-mille", "10", "--seed", options.seed]
    with run_proxy(options.proxy, endpoint[1], ["--latency", "60", *cloud]) as proxy:
        bucket, query = options.emulator.replace(endpoint[1], proxy).split("?", 1)
        for scene in options.scene or DEFAULT_SCENES:
            url = f"{bucket}/crowds-{uuid.uuid4().hex}?{query}"
            check_store(url)
            before = count_requests(proxy)
            reports = run_crowd(scene, url, options.size, HOLDS[scene], options.limit)
            requests = count_requests(proxy) - before
            print_summary(scene, options.store, options, reports, requests)
            if violation := find_violation(scene, reports):
                print(f"  UNSAFE: {violation}")
                is_safe = False
    return 0 if is_safe else 1


def run_on_bucket(url, options):
    """Runs the scenes in sequence under the prefix in `url`, and returns the exit code."""
    has_passed = True
    check_store(url)
    for scene in options.scene or DEFAULT_SCENES:
        # Hold the lock for at least 0.2 s. Without any work, we would almost never catch two holders overlapping.
        reports = run_crowd(scene, url, options.size, max(HOLDS[scene], 0.2), options.limit)
        print_summary(scene, "bucket", options, reports, requests=None)
        if violation := find_violation(scene, reports):
            print(f"  UNSAFE: {violation}")
            has_passed = False
        if sum(report.entered is not None for report in reports) < options.size * CALLS.get(scene, 1):
            has_passed = False
    return 0 if has_passed else 1


@contextlib.contextmanager
def run_proxy(program, upstream, options):
    """Starts `fault-proxy` with `options`, and yields its address."""
    command = [program, "--upstream", upstream, *options]
    # Give the proxy a pipe as stdin. If it inherited an empty stdin, it would exit immediately.
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as proxy:
        try:
            address = proxy.stdout.readline().removeprefix("listening on ").strip()
            if not address:
                sys.exit("the proxy has not started")
            yield address
        finally:
            proxy.kill()


def count_requests(proxy):
    """Returns the request counts so far, keyed by method and status, such as "PUT 503"."""
    with contextlib.closing(http.client.HTTPConnection(proxy, timeout=60)) as connection:
        connection.request("GET", "/fault-proxy/requests")
        return collections.Counter(json.load(connection.getresponse()))


def check_store(url):
    """Runs the store check so that its result is cached, as it would be on a bucket that's already in use."""

    def take_first_lock():
        store = leaselock.open(url)
        store.lock("first").acquire().release()
        store.shutdown()

    # Use a child process, so that the crowd doesn't inherit any library state from us.
    process = PROCESSES.Process(target=take_first_lock)
    process.start()
    process.join()
    if process.exitcode != 0:
        sys.exit("the first lock has failed")


def run_crowd(scene, url, size, hold, limit):
    """Runs the crowd, and returns a report for each call made by the processes that finish within `limit` seconds."""
    start = PROCESSES.Barrier(size)
    finished = PROCESSES.Queue()
    crowd = [
        PROCESSES.Process(target=run_process, args=(scene, url, number, hold, start, finished), daemon=True)
        for number in range(size)
    ]
    for process in crowd:
        process.start()

    deadline = time.monotonic() + limit
    reports = []
    while len(reports) < size * CALLS.get(scene, 1) and time.monotonic() < deadline:
        try:
            reports.extend(finished.get(timeout=1))
        except queue.Empty:
            # The remaining processes are daemons, so they are terminated when we exit.
            if any(process.exitcode for process in crowd):
                sys.exit("a process has crashed")
    for process in crowd:
        process.kill()
        process.join()
    return reports


def run_process(scene, url, number, hold, start, finished):
    store = leaselock.open(url)
    start.wait()

    reports = []
    for call in range(CALLS.get(scene, 1)):
        report = Report(started=time.monotonic())
        if scene == "once":
            pay(store.once(f"payment-{number}-{call}"), report)
        else:
            lock = store.read_lock(scene) if scene == "readers" else store.lock(scene)
            take_turn(lock, hold, report)
        report.returned = time.monotonic()
        reports.append(report)
    store.shutdown()
    finished.put(reports)


def pay(once, report):
    def work():
        report.entered = time.monotonic()

    try:
        once.run(work)
    except leaselock.LeaselockError as error:
        report.failures.append(type(error).__name__)


def take_turn(lock, hold, report):
    try:
        guard = lock.acquire()
        report.entered = time.monotonic()
        time.sleep(hold)
        report.left = time.monotonic()
        if not guard.release():
            report.failures.append("unconfirmed release")
    except leaselock.LeaselockError as error:
        report.failures.append(type(error).__name__)


def most_holders(reports):
    holds = [report for report in reports if report.left is not None]
    return max((sum(other.entered <= hold.entered <= other.left for other in holds) for hold in holds), default=0)


def find_violation(scene, reports):
    if scene in ("lock", "turns") and most_holders(reports) > 1:
        return f"{most_holders(reports)} held at once"
    return None


def print_summary(scene, store, options, reports, requests):
    print(f"{scene}, {options.size} processes, {store}:")
    calls = options.size * CALLS.get(scene, 1)
    if len(reports) < calls:
        print(f"  not done after {options.limit:g} s: {len(reports)} of {calls} calls have finished")
    elif scene in CALLS:
        seconds = max(report.returned for report in reports) - min(report.started for report in reports)
        percentiles = statistics.quantiles([report.returned - report.started for report in reports], n=100)
        print(
            f"  {calls} calls in {seconds:.1f} s; median {percentiles[49]:.2f} s, 99th percentile {percentiles[98]:.2f} s"
        )
    else:
        last_start = max(report.started for report in reports)
        spread = last_start - min(report.started for report in reports)
        seconds = max(report.returned for report in reports) - last_start
        print(f"  {seconds:.1f} s from the last start; the starts were spread over {spread:.1f} s")
    if scene != "once":
        print(f"  at most {most_holders(reports)} held at once")

    if requests is not None:
        each = (f"{count / calls:.2f} {kind}" for kind, count in sorted(requests.items()))
        print(f"  requests of each call: {', '.join(each)}")
    failures = collections.Counter(failure for report in reports for failure in report.failures)
    print(f"  failures: {', '.join(f'{count} {reason}' for reason, count in failures.items()) or 'none'}")
    print(f"  load of this host: {os.getloadavg()[0]:.1f}", flush=True)


if __name__ == "__main__":
    sys.exit(main())

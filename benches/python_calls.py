#!/usr/bin/env python3
"""Compares the processor time of two builds of the Python package: of a cold start, and of later calls.

    benches/python_calls.py BEFORE AFTER [--store URL]

BEFORE and AFTER are folders from which Python can import the package, as `pip install --target FOLDER ./python` makes
them. They run in turns, each time in a new process that has imported `json` and `logging`, as the runtime of a function
has. The times include the library's threads, and are the medians of those processes.
"""

import argparse
import compileall
import json
import os
import statistics
import subprocess
import sys

PROGRAM = """
import json, logging, os, sys, time

url, calls, name = sys.argv[1], int(sys.argv[2]), os.urandom(8).hex()
times = {}

def pay(number):
    return store.once(f"{name}/pay/{number}").run(lambda: {"receipt": number})

began = time.process_time()
import leaselock
times["import"] = time.process_time() - began
store = leaselock.open(url)
pay(0)
times["import, open and a first payment"] = time.process_time() - began

def measure(what, call_all):
    began = time.process_time()
    call_all()
    times[what] = (time.process_time() - began) / calls

def lock_all():
    for number in range(calls):
        with store.lock(f"{name}/lock/{number}"):
            pass

async def lock_all_async():
    for number in range(calls):
        async with store.lock(f"{name}/task/{number}"):
            pass

import asyncio
measure("a later payment", lambda: [pay(number + 1) for number in range(calls)])
measure("with lock", lock_all)
measure("async with lock", lambda: asyncio.run(lock_all_async()))
print(json.dumps(times))
"""


def measure(package, options):
    command = [sys.executable, "-P", "-c", PROGRAM, options.store, str(options.calls)]
    return json.loads(subprocess.check_output(command, env={**os.environ, "PYTHONPATH": package}))


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("before")
    parser.add_argument("after")
    parser.add_argument(
        "--store", default="memory:///", help="memory costs the least, and so shows the package's share best"
    )
    parser.add_argument("--processes", type=int, default=21)
    parser.add_argument("--calls", type=int, default=500, help="of each kind, in each process")
    options = parser.parse_args()

    packages = [options.before, options.after]
    for package in packages:
        compileall.compile_dir(package, quiet=1)
        measure(package, options)  # The first use of a store also checks it.
    rounds = [[measure(package, options) for package in packages] for _ in range(options.processes)]

    print(f"{'':34}{'before':>10}{'after':>10}{'ratio':>7}")
    for what in rounds[0][0]:
        before, after = (statistics.median(times[what] for times in side) for side in zip(*rounds, strict=True))
        print(f"{what:34}{before * 1000:7.3f} ms{after * 1000:7.3f} ms{after / before:7.2f}")


if __name__ == "__main__":
    main()

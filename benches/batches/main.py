#!/usr/bin/env python3
"""Measures the requests, round trips and waits of batches in the CLI, Rust, Python and Node.js. Needs Linux.

    benches/run.sh batches
    benches/run.sh batches --scene one_job --scene peer --interface CLI
    benches/run.sh batches --command target/debug/leaselock --rust target/debug/batch-call --node node

Without --command, run.sh makes release builds. With it, only the builds that you name are measured.

The store is MinIO, behind a proxy that delays every request. RT is the longest chain of requests that don't overlap,
so it doesn't need a release build. Hedged requests aren't counted. An overloaded host can spread out concurrent
requests, which a longer --delay makes up for. The work does nothing, sleeps or fails. Waits are in real time, with the
default TTL.

The scene `peer` times the CLI on a directory store beside GNU parallel, which does need a release build.

Exits with 1 if a call has the wrong outcome or misses a target.
"""

import argparse
import contextlib
import itertools
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from calls import PATIENCE, Interface, kill_all_calls
from scenes import BUSY, WAITING, Row, Scene, Stage

INTERFACES = ["CLI", "Rust", "Python", "Node.js"]
SCENES = [scene.__name__ for scene in itertools.chain(BUSY, *WAITING)] + ["peer"]

#: A scene's rows, for each interface.
Columns = list[list[Row]]


def print_scenes(stage: Stage, interfaces: list[Interface], names: list[str]) -> bool:
    """Prints the table, and returns whether all targets were met."""

    def measure(scene: Scene, interface: Interface) -> list[Row]:
        return list(scene(stage, interface))

    print(f"{'scene':58}{'target':>7}" + "".join(f"{interface.name:>10}" for interface in interfaces), flush=True)
    results = [print_rows([measure(scene, it) for it in interfaces]) for scene in BUSY if scene.__name__ in names]

    for group in WAITING:
        with ThreadPoolExecutor(len(group) * len(interfaces)) as pool:
            chosen = [scene for scene in group if scene.__name__ in names]
            started = [[pool.submit(measure, scene, it) for it in interfaces] for scene in chosen]
            results += [print_rows([future.result() for future in futures]) for futures in started]
    return all(results)


def print_rows(columns: Columns) -> bool:
    """Prints a scene's rows, and returns whether all targets were met."""
    for label, target in {row.label: row.target for column in columns for row in column}.items():
        values = [next((row.value for row in column if row.label == label), None) for column in columns]
        cells = ["-" if value is None else f"{round(value, 2):g}" for value in values]
        mark = "  MISSED" if any(value is not None and value > target for value in values) else ""
        print(f"{label:58}{target:7g}" + "".join(f"{cell:>10}" for cell in cells) + mark, flush=True)
    return all(row.value <= row.target for column in columns for row in column)


def print_peer(command: Path, items: list[str]) -> None:
    print(f"\n{f'seconds for {len(items)} items on a directory':46}{'first run':>12}{'rerun':>12}")
    for jobs in (1, 16):
        with tempfile.TemporaryDirectory() as folder:
            each = [str(command), "-q", "--config=", f"--store=file://{folder}", "each", f"--jobs={jobs}", "job", "--"]
            parallel = ["parallel", f"--jobs={jobs}", f"--joblog={folder}/log", "--resume"]
            for name, words in [("leaselock each", each), ("GNU parallel with a job log", parallel)]:
                times = [seconds_of([*words, "true"], "\n".join(items)) for _ in range(2)]
                print(f"{f'{name}, jobs: {jobs}':46}{times[0]:12.2f}{times[1]:12.2f}", flush=True)


def seconds_of(words: list[str], text: str) -> float:
    started = time.monotonic()
    subprocess.run(words, input=text, text=True, timeout=PATIENCE, check=True)
    return time.monotonic() - started


def parse_options() -> argparse.Namespace:
    def path(text: str) -> Path:
        return Path(text).resolve(strict=True)

    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--command", type=path, required=True, help="a leaselock binary")
    parser.add_argument("--rust", type=path, help="the binary batch-call, from the crate leaselock-test-support")
    parser.add_argument("--python", type=path, help="a directory from which Python can import the package")
    parser.add_argument("--node", type=path, help="the directory of a built Node.js package")
    parser.add_argument("--scene", action="append", choices=SCENES, help="can be repeated (default: all)")
    parser.add_argument("--interface", action="append", choices=INTERFACES, help="can be repeated (default: all)")
    parser.add_argument("--delay", type=float, default=50, help="milliseconds per request, at least (default: 50)")
    parser.add_argument("--scale", type=float, default=1, help="for a trial run, the share of the items to use")
    options = parser.parse_args()
    options.scene = options.scene or SCENES
    if "peer" in options.scene and not shutil.which("parallel"):
        parser.error("GNU parallel is missing; on Debian, install the package 'parallel'")
    return options


def stop(number: int, _frame: object) -> None:
    kill_all_calls()
    # An exception would have to wait for the scenes on other threads.
    os._exit(128 + number)


def main() -> None:
    options = parse_options()
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, stop)
    builds = zip(INTERFACES, [options.command, options.rust, options.python, options.node], strict=True)
    with tempfile.TemporaryDirectory() as home, contextlib.ExitStack() as cleanup:
        built = {name: Interface(name, build, Path(home)) for name, build in builds if build}
        if missing := set(options.interface or []) - built.keys():
            sys.exit(f"no build was given for {', '.join(sorted(missing))}")
        # The CLI is the last choice, because it starts processes for each job and item.
        helper = next(built[name] for name in ["Rust", "Node.js", "Python", "CLI"] if name in built)
        bucket = os.environ["LEASELOCK_TEST_MINIO"]
        stage = Stage(bucket, built["CLI"], helper, options.delay / 1000, options.scale, cleanup)

        if options.scale != 1:
            print(f"A trial run with {options.scale:g} times the items, so the targets don't apply.")
        has_met_targets = print_scenes(stage, [built[name] for name in options.interface or built], options.scene)
    if "peer" in options.scene:
        print_peer(options.command, stage.items(1000))
    if not has_met_targets and options.scale == 1:
        sys.exit("a target was missed")


if __name__ == "__main__":
    main()

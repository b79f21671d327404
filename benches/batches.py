#!/usr/bin/env python3
"""Counts the sequential round trips of `each` and `status` in the CLI, Python and Node.js.

    benches/run.sh batches
    benches/run.sh batches --command target/debug/leaselock --python python --node node

The store is an S3 stub on loopback that delays every request. RT is the longest chain of requests that don't overlap,
so it doesn't need a release build. Hedged requests aren't counted. An overloaded host can spread out concurrent
requests, which a longer --delay makes up for. The work does nothing, or just fails.

The last table times the CLI on a directory store beside GNU parallel, which does need a release build.

Exits with 1 if a call has the wrong outcome or misses a target.
"""

import argparse
import dataclasses
import json
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from s3_stub import S3Stub

# Each program gets a `Call` as JSON on stdin, and prints how many items are done or how many jobs are OK.
PYTHON = """\
import json, os, sys
import leaselock

call = json.load(sys.stdin)
store = leaselock.open(os.environ["LEASELOCK_STORE"])

def work(item):
    if call["fails"] and item.startswith("bad"):
        raise ValueError("bad input")

if call["is_status"]:
    print(sum(job["ok"] for job in store.status(*call["items"])["jobs"]))
else:
    each = store.each(call["prefix"], max_attempts=call["limit"])
    try:
        print(each.run(call["items"], work, concurrency=call["jobs"])["done"])
    except leaselock.ItemsFailed as error:
        print(error.report["done"])
"""
NODE = """\
const leaselock = require(process.argv[1]);
const call = JSON.parse(require("node:fs").readFileSync(0, "utf8"));

function work(item) {
  if (call.fails && item.startsWith("bad")) throw new Error("bad input");
}

async function main() {
  const store = await leaselock.open(process.env.LEASELOCK_STORE);
  if (call.is_status) return (await store.status(call.items)).jobs.filter((job) => job.ok).length;
  const each = store.each(call.prefix, { maxAttempts: call.limit ?? undefined });
  const report = await each.run(call.items, work, { concurrency: call.jobs }).catch((error) => error.report);
  return report.done;
}
main().then((count) => console.log(String(count)));
"""
KEYS = '{"Version": 1, "AccessKeyId": "stub", "SecretAccessKey": "stub"}'


@dataclasses.dataclass(frozen=True)
class Call:
    prefix: str
    items: list[str]
    jobs: int = 1
    limit: int | None = None
    #: Whether the items that start with "bad" fail.
    fails: bool = False
    #: Whether to check the status of the jobs named in `items`, instead of running a batch.
    is_status: bool = False


@dataclasses.dataclass(frozen=True)
class Cost:
    round_trips: int
    requests: int
    listings: int


@dataclasses.dataclass(frozen=True)
class Row:
    scene: str
    target: float
    value: float
    requests: int


class Interface:
    """Makes calls through one interface, on a bucket of its own."""

    def __init__(self, name: str, options: argparse.Namespace, stub: S3Stub, home: Path) -> None:
        self.name, self.options, self.stub, self.home = name, options, stub, home
        self.environment = {
            "PATH": os.environ["PATH"],
            "HOME": str(home),
            "PYTHONPATH": str(options.python or ""),
            "PYTHONDONTWRITEBYTECODE": "1",
            "AWS_EC2_METADATA_DISABLED": "true",
            "LEASELOCK_CONFIG": "",
            "LEASELOCK_STORE": stub.url,
        }
        # Cache the result of the store check, as on a bucket that's already in use.
        self.command("run", "first", "--", "true").check_returncode()

    def run(self, words: list[str | Path], text: str = "") -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            words, input=text, text=True, capture_output=True, env=self.environment, timeout=900, check=False
        )

    def command(self, *words: str, text: str = "") -> subprocess.CompletedProcess[str]:
        return self.run([self.options.command, "-q", *words], text)

    def call(self, call: Call) -> None:
        """Makes the call, and checks its outcome."""
        expected = sum(not (call.fails and item.startswith("bad")) for item in call.items)
        if self.name != "CLI":
            program = (
                [sys.executable, "-c", PYTHON] if self.name == "Python" else ["node", "-e", NODE, self.options.node]
            )
            ended = self.run(program, json.dumps(dataclasses.asdict(call)))
            is_right = ended.stdout.strip() == str(expected)
        elif call.is_status:
            ended = self.command("status", *call.items)
            is_right = ended.returncode == 0
        else:
            options = ["--json", f"--jobs={call.jobs}"] + ([f"--max-attempts={call.limit}"] if call.limit else [])
            work = ["sh", "-c", "case $LEASELOCK_ITEM in bad*) exit 1; esac"] if call.fails else ["true"]
            ended = self.command("each", *options, call.prefix, "--", *work, text="\n".join(call.items))
            is_right = ended.returncode in (0, 123) and json.loads(ended.stderr.splitlines()[-1])["done"] == expected
        if not is_right:
            sys.exit(f"{self.name}: {call.prefix}: wrong outcome:\n{ended.stdout}{ended.stderr}")

    def cost(self, action: Callable[[], object]) -> Cost:
        self.stub.reset_counts()
        self.stub.delay = self.options.delay / 1000
        action()
        self.stub.delay = 0
        log = self.stub.log
        return Cost(self.stub.round_trips(), len(log), sum(request.method == "LIST" for request in log))

    def measure(self, call: Call) -> Cost:
        return self.cost(lambda: self.call(call))

    def round_trips(self, scene: str, target: float, call: Call) -> Row:
        cost = self.measure(call)
        return Row(scene, target, cost.round_trips, cost.requests)


def items(count: int, bad_every: int = 0) -> list[str]:
    return [f"{'bad' if bad_every and number % bad_every == 0 else 'good'}-{number:05}" for number in range(count)]


def scenes(interface: Interface) -> Iterator[Row]:
    short, long = (interface.measure(Call(f"one-job-{count}", items(count))) for count in (20, 120))
    yield Row("RT for each item of one job", 2.2, (long.round_trips - short.round_trips) / 100, long.requests)

    for jobs, target in [(1, 86), (16, 40)]:
        call = Call(f"retry-{jobs}", items(200, bad_every=10), jobs, fails=True)
        interface.call(call)
        yield interface.round_trips(f"RT to retry 20 failed items of 200, jobs: {jobs}", target, call)

    call = Call("given-up", items(200, bad_every=2), limit=1, fails=True)
    interface.call(call)
    # A lone job writes no summaries until its first rerun.
    interface.call(call)
    yield interface.round_trips("RT for a rerun with 100 given-up items", 12, call)

    call = Call("short", items(16), jobs=16)
    yield interface.round_trips("RT for 16 items with 16 jobs", 22, call)
    yield interface.round_trips("RT for their rerun", 8, call)

    call = Call("listings", items(200), jobs=16)
    interface.call(call)
    many, one = interface.measure(call), interface.measure(dataclasses.replace(call, jobs=1))
    yield Row("listings of a rerun with 16 jobs, over those with one", 2, many.listings / one.listings, many.requests)

    names = [f"job-{number}" for number in range(20)]
    for name in names:
        interface.command("run", "--once-per=@yearly", "--timezone=UTC", name, "--", "true").check_returncode()
    yield interface.round_trips("RT for status of 20 names", 4, Call("status", names, is_status=True))

    if interface.name == "CLI":
        text = "\n".join(items(10_000))
        cost = interface.cost(
            lambda: interface.command("each", "--dry-run", "new", "--", "true", text=text).check_returncode()
        )
        yield Row("requests for --dry-run of 10,000 new items", 4, cost.requests, cost.requests)
    yield credential_runs(interface, call)


def credential_runs(interface: Interface, call: Call) -> Row:
    """Switches the interface to a `credential_process`, and counts how often `call` runs it."""
    home = interface.home
    (home / "keys").write_text(f"echo run >> \"$HOME/runs\"\necho '{KEYS}'\n")
    (home / ".aws").mkdir()
    (home / ".aws/config").write_text(f"[default]\nregion = us-east-1\ncredential_process = sh '{home}/keys'\n")
    interface.environment["LEASELOCK_STORE"] = f"s3://bucket?aws_endpoint={interface.stub.endpoint}&aws_allow_http=true"
    requests = interface.measure(call).requests
    return Row("runs of a credential_process with 16 jobs", 2, len((home / "runs").read_text().split()), requests)


def print_round_trips(options: argparse.Namespace) -> bool:
    """Prints the table, and returns whether all targets were met."""
    columns: dict[str, dict[str, Row]] = {}
    for name, build in [("CLI", options.command), ("Python", options.python), ("Node.js", options.node)]:
        if build:
            with S3Stub() as stub, tempfile.TemporaryDirectory() as home:
                columns[name] = {row.scene: row for row in scenes(Interface(name, options, stub, Path(home)))}

    print(f"{'scene (requests in parentheses)':56}{'target':>6}" + "".join(f"{name:>17}" for name in columns))
    for scene, first in columns["CLI"].items():
        rows = [column.get(scene) for column in columns.values()]
        cells = [f"{row.value:g} ({row.requests})" if row else "-" for row in rows]
        print(f"{scene:56}{first.target:6g}" + "".join(f"{cell:>17}" for cell in cells), flush=True)
    return all(row.value <= row.target for column in columns.values() for row in column.values())


def print_peer(command: Path, count: int) -> None:
    print(f"\n{f'seconds for {count} items on a directory':46}{'first run':>12}{'rerun':>12}")
    for jobs in (1, 16):
        with tempfile.TemporaryDirectory() as folder:
            each = [command, "-q", "--config=", f"--store=file://{folder}", "each", f"--jobs={jobs}", "job", "--"]
            parallel = ["parallel", f"--jobs={jobs}", f"--joblog={folder}/log", "--resume"]
            for name, words in [("leaselock each", each), ("GNU parallel with a job log", parallel)]:
                times = [seconds_of([*words, "true"], "\n".join(items(count))) for _ in range(2)]
                print(f"{f'{name}, jobs: {jobs}':46}{times[0]:12.2f}{times[1]:12.2f}", flush=True)


def seconds_of(words: list[str | Path], text: str) -> float:
    started = time.monotonic()
    subprocess.run(words, input=text, text=True, timeout=900, check=True)
    return time.monotonic() - started


def main() -> None:
    def path(text: str) -> Path:
        return Path(text).resolve()

    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--command", type=path, required=True, help="a leaselock binary")
    parser.add_argument("--python", type=path, help="a directory from which Python can import the package")
    parser.add_argument("--node", type=path, help="the directory of a built Node.js package")
    parser.add_argument("--delay", type=float, default=50, help="milliseconds per request (default: 50)")
    parser.add_argument("--peer-items", type=int, default=1000, help="0 skips GNU parallel (default: 1000)")
    options = parser.parse_args()

    has_met_targets = print_round_trips(options)
    if options.peer_items:
        print_peer(options.command, options.peer_items)
    if not has_met_targets:
        sys.exit("a target was missed")


if __name__ == "__main__":
    main()

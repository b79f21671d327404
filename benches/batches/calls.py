"""Makes the same call of a batch through any of the four interfaces."""

import contextlib
import dataclasses
import json
import os
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import IO, Literal

#: How long any call may take, in seconds.
PATIENCE = 900

#: Every call so far. Each has its own session, so Ctrl-C doesn't reach it.
STARTED: set[subprocess.Popen[str]] = set()

# Each program gets a `Call` as JSON on stdin, and prints how many items are done or how many jobs are OK. The one for
# Rust is tests/support/src/bin/batch_call.rs.
PYTHON = """\
import json, os, sys, time
import leaselock

call = json.load(sys.stdin)
store = leaselock.open(os.environ["LEASELOCK_STORE"])
each = store.each(call["prefix"], max_attempts=call["limit"])

def work(item):
    if item.startswith("slow"):
        time.sleep(call["slow"])
    if item.startswith("bad"):
        raise ValueError("bad input")

if call["action"] == "status":
    print(sum(job["ok"] for job in store.status(*call["items"])["jobs"]))
elif call["action"] == "inspect":
    print(each.inspect()["succeeded"])
else:
    try:
        print(each.run(call["items"], work, concurrency=call["jobs"])["done"])
    except leaselock.ItemsFailed as error:
        print(error.report["done"])
"""
NODE = """\
const { setTimeout } = require("node:timers/promises");
const leaselock = require(process.argv[1]);
const call = JSON.parse(require("node:fs").readFileSync(0, "utf8"));

async function work(item) {
  if (item.startsWith("slow")) await setTimeout(call.slow * 1000);
  if (item.startsWith("bad")) throw new Error("bad input");
}

async function main() {
  const store = leaselock.open(process.env.LEASELOCK_STORE);
  const each = store.each(call.prefix, { maxAttempts: call.limit ?? undefined });
  if (call.action === "status") return (await store.status(call.items)).jobs.filter((job) => job.ok).length;
  if (call.action === "inspect") return (await each.inspect()).succeeded;
  const report = await each.run(call.items, work, { concurrency: call.jobs }).catch((error) => error.report);
  return report.done;
}
main().then((count) => console.log(String(count)));
"""
SHELL_WORK = 'case $LEASELOCK_ITEM in slow*) exec sleep "$0" ;; bad*) exit 1 ;; esac'


@dataclasses.dataclass(frozen=True)
class Call:
    prefix: str
    #: Items that start with "bad" fail, and those that start with "slow" take `slow` seconds. The rest do nothing.
    items: list[str]
    jobs: int = 1
    limit: int | None = None
    slow: int = PATIENCE
    #: For "status", the items are the names of scheduled jobs.
    action: Literal["run", "inspect", "status"] = "run"


@dataclasses.dataclass(frozen=True)
class Interface:
    name: str
    #: The program, or the directory of the package.
    build: Path
    home: Path

    def call(self, url: str, call: Call) -> None:
        """Makes the call, and checks its outcome."""
        ended = self.run(url, *self._words_and_input(call))
        count: object
        if self.name != "CLI":
            count = ended.stdout.strip()
        elif call.action == "run":
            count = ended.returncode in (0, 123) and json.loads(ended.stderr.splitlines()[-1])["done"]
        elif call.action == "inspect":
            count = ended.returncode == 0 and json.loads(ended.stdout)["succeeded"]
        else:
            count = ended.returncode == 0 and len(call.items)
        if str(count) != str(sum(not item.startswith("bad") for item in call.items)):
            sys.exit(f"{self.name}: {call.prefix}: wrong outcome:\n{ended.stdout}{ended.stderr}")

    @contextlib.contextmanager
    def running(self, url: str, call: Call) -> Iterator[None]:
        """Makes the call in the background. At the end of the block, kills it as a power failure would."""
        words, text = self._words_and_input(call)
        with tempfile.TemporaryFile("w+") as stdin:
            stdin.write(text)
            stdin.seek(0)
            process = self._start(url, words, stdin, subprocess.DEVNULL)
        try:
            yield
            if process.poll() is not None:
                sys.exit(f"{self.name}: {call.prefix}: the call has ended early, with {process.returncode}")
        finally:
            kill_session(process)

    def run(self, url: str, words: list[str | Path], text: str = "") -> subprocess.CompletedProcess[str]:
        with self._start(url, words, subprocess.PIPE, subprocess.PIPE) as process:
            try:
                stdout, stderr = process.communicate(text, PATIENCE)
            except subprocess.TimeoutExpired:
                kill_session(process)
                raise
        return subprocess.CompletedProcess(words, process.returncode, stdout, stderr)

    def _start(self, url: str, words: list[str | Path], stdin: IO[str] | int, output: int) -> subprocess.Popen[str]:
        environment = {
            "PATH": os.environ["PATH"],
            "HOME": str(self.home),
            "PYTHONPATH": str(self.build),
            "PYTHONDONTWRITEBYTECODE": "1",
            "AWS_EC2_METADATA_DISABLED": "true",
            "LEASELOCK_CONFIG": "",
            "LEASELOCK_STORE": url,
        }
        process = subprocess.Popen(
            words, stdin=stdin, stdout=output, stderr=output, text=True, env=environment, start_new_session=True
        )
        STARTED.add(process)
        return process

    def _words_and_input(self, call: Call) -> tuple[list[str | Path], str]:
        if self.name != "CLI":
            programs: dict[str, list[str | Path]] = {
                "Rust": [self.build],
                "Python": [sys.executable, "-c", PYTHON],
                "Node.js": ["node", "-e", NODE, self.build],
            }
            return programs[self.name], json.dumps(dataclasses.asdict(call))
        if call.action == "status":
            return [self.build, "-q", "status", *call.items], ""
        if call.action == "inspect":
            return [self.build, "-q", "show", "--json", call.prefix], ""
        options = ["--json", f"--jobs={call.jobs}"] + ([f"--max-attempts={call.limit}"] if call.limit else [])
        work = ["sh", "-c", SHELL_WORK, str(call.slow)]
        return [self.build, "-q", "each", *options, call.prefix, "--", *work], "\n".join(call.items)


def kill_all_calls() -> None:
    for process in list(STARTED):
        if process.poll() is None:
            kill_session(process)


def kill_session(leader: subprocess.Popen[str]) -> None:
    """Kills all of a call's processes. They are stopped first, because otherwise survivors would release the item."""
    pids = sorted(int(entry.name) for entry in Path("/proc").glob("[0-9]*"))
    # Kill the youngest first, because the kernel resumes a stopped process group when its parent dies.
    for number, order in [(signal.SIGSTOP, pids), (signal.SIGKILL, pids[::-1])]:
        for pid in order:
            with contextlib.suppress(ProcessLookupError, PermissionError):
                if os.getsid(pid) == leader.pid:
                    os.kill(pid, number)
    leader.wait()

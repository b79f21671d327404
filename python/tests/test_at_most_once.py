"""With `max_attempts=1`, work is never restarted, no matter how its first attempt ended."""

import asyncio
import contextlib
import json
import re
import signal
import subprocess
import sys
from pathlib import Path

import pytest

import leaselock
from conftest import PATIENCE, SHORT_TTL, unix_only

# check.sh copies `docs` next to the tests.
DOCS = next(folder / "docs" for folder in Path(__file__).parents if (folder / "docs").is_dir())

#: A program that starts the work, and finishes it when a line arrives on standard input.
SENDER = f"""
import sys
import leaselock

def send():
    print("sending", flush=True)
    sys.stdin.readline()
    return "sent"

leaselock.open(sys.argv[1]).once("mail", max_attempts=1, ttl={SHORT_TTL}).run(send)
"""


@contextlib.contextmanager
def sender_at_work(url):
    command = [sys.executable, "-c", SENDER, url]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as sender:
        try:
            assert sender.stdout.readline() == "sending\n"
            yield sender
        finally:
            sender.kill()


def send_again(store, **options):
    return store.once("mail", timeout=PATIENCE, **options).run(lambda: "sent again")


@unix_only
@pytest.mark.parametrize("name", ["SIGKILL", "SIGINT"])
def test_work_is_not_repeated_after_a_signal_unless_a_caller_has_no_limit(shared_url, name):
    with sender_at_work(shared_url) as sender:
        sender.send_signal(getattr(signal, name))
        sender.wait(PATIENCE)

    store = leaselock.open(shared_url)
    with pytest.raises(leaselock.GaveUp):
        send_again(store, max_attempts=1)
    assert send_again(store) == "sent again"


@unix_only
def test_frozen_work_is_not_repeated_and_its_late_success_counts(shared_url):
    store = leaselock.open(shared_url)
    with sender_at_work(shared_url) as sender:
        sender.send_signal(signal.SIGSTOP)
        with pytest.raises(leaselock.GaveUp):
            send_again(store, max_attempts=1)

        sender.send_signal(signal.SIGCONT)
        sender.communicate("\n", PATIENCE)

    assert send_again(store, max_attempts=1) == "sent"


@unix_only
def test_work_that_did_happen_is_recorded_by_the_cli(shared_url, command):
    page = (DOCS / "tools/once.md").read_text("utf-8")
    [(line, result)] = re.findall(r"record it with `leaselock (.*?)`.*?result, `(.*?)`", page, re.DOTALL)
    subcommand, *arguments = line.replace("KEY", "mail").split()

    def record(*options):
        call = [command, subcommand, "--store", shared_url, *options, *arguments]
        return subprocess.run(call, timeout=PATIENCE, check=False).returncode

    with sender_at_work(shared_url) as sender:
        sender.kill()
    store = leaselock.open(shared_url)

    assert record("--max-attempts", "1") == 123
    with pytest.raises(leaselock.GaveUp):
        send_again(store, max_attempts=1)

    assert record() == 0
    assert send_again(store, max_attempts=1) == json.loads(result)


def test_cancelled_work_is_not_repeated(store):
    async def send():
        asyncio.current_task().cancel()
        await asyncio.Event().wait()

    with pytest.raises(asyncio.CancelledError):
        asyncio.run(store.once("mail", max_attempts=1).run_async(send))

    with pytest.raises(leaselock.GaveUp):
        send_again(store, max_attempts=1)


@unix_only
def test_attempt_still_counts_a_crash_that_previous_no_longer_shows(shared_url):
    with sender_at_work(shared_url) as sender:
        sender.kill()
    seen = []

    @leaselock.open(shared_url).once("mail", timeout=PATIENCE)
    def fail(guard):
        seen.append((guard.attempt, guard.previous["ended"]))
        raise KeyError

    for _ in range(2):
        with pytest.raises(KeyError):
            fail()
    assert seen == [(2, "expired"), (3, "failed")]

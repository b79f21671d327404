"""Tests the shards and barrier examples, which build on locks and `once`. Each worker or member is a process."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

import leaselock
from conftest import PATIENCE, SHORT_TTL, eventually

EXAMPLES = Path(__file__).parents[1] / "examples"
SHARDS = 12

# The work logs its start and end, so two workers on the same shard would produce interleaved lines.
WORKER = """
import os, sys, time, leaselock, shards

def work(shard, guard):
    note = b"%d %d %d\\n" % (shard, guard.token, os.getpid())
    os.write(1, note)
    time.sleep(0.02)
    os.write(1, note)

shards.PAUSE = 0.1
shards.run_worker(leaselock.open(sys.argv[1]), work, ttl=float(sys.argv[2]))
"""


@pytest.fixture
def start():
    """A function that starts Python with the given arguments, and with the examples on its import path."""
    started = []
    path = os.pathsep.join([str(EXAMPLES), *sys.path])

    def start(*arguments, stdout=None):
        command = [sys.executable, *map(str, arguments)]
        started.append(subprocess.Popen(command, env={**os.environ, "PYTHONPATH": path}, stdout=stdout))
        return started[-1]

    yield start
    for process in started:
        process.kill()
        process.wait(PATIENCE)


@pytest.fixture
def log(tmp_path):
    """A file that all workers share. If each opened it separately, appends could overwrite each other on Windows."""
    with open(tmp_path / "log", "ab") as file:
        yield file


@pytest.fixture
def barrier(monkeypatch):
    monkeypatch.syspath_prepend(EXAMPLES)
    import barrier

    return barrier


def test_workers_cover_all_shards_and_never_share_one(start, shared_url, log):
    def start_worker():
        return start("-c", WORKER, shared_url, SHORT_TTL, stdout=log)

    def notes():
        # The last line may be incomplete.
        return [tuple(map(int, line.split())) for line in Path(log.name).read_text().split("\n")[:-1]]

    def wait_for_even_shares(*workers):
        earlier = len(notes())
        expected = sorted(worker.pid for worker in workers for _ in range(SHARDS // len(workers)))

        def are_even():
            latest_worker = {shard: pid for shard, _, pid in notes()[earlier:]}
            return latest_worker.keys() == set(range(SHARDS)) and sorted(latest_worker.values()) == expected

        eventually(f"{len(workers)} workers have even shares", are_even)

    first = start_worker()
    wait_for_even_shares(first)
    second, third = start_worker(), start_worker()
    wait_for_even_shares(first, second, third)
    first.kill()
    wait_for_even_shares(second, third)
    wait_for_even_shares(second, third, start_worker())

    for shard in range(SHARDS):
        holds = [(token, pid) for number, token, pid in notes() if number == shard]
        assert holds == sorted(holds), f"a former worker has gone on with shard {shard}"
        assert len(set(holds)) == len(dict(holds)), f"two workers have had shard {shard} with one token"


def test_nobody_passes_the_barrier_before_the_last_member_has_arrived(start, barrier, shared_url):
    def start_member(member):
        return start(EXAMPLES / "barrier.py", shared_url, "load/1", member, 3)

    store = leaselock.open(shared_url)
    # None of these may count as a third member of this step.
    barrier.arrive(store, "load/10", "c")
    barrier.arrive(store, "load/1/check", "a")
    store.once("load/1/c").start().fail("the disk is full")
    barrier.arrive(store, "load/1", "a")
    members = [start_member("a"), start_member("b")]
    eventually("two members have arrived", lambda: store.once("load/1/b").inspect()["state"] == "done")

    with pytest.raises(TimeoutError, match="only 2 of 3"):
        barrier.wait(store, "load/1", 3, timeout=2 * barrier.PAUSE)
    assert [member.poll() for member in members] == [None, None]

    members.append(start_member("c"))
    barrier.wait(store, "load/1", 3, timeout=PATIENCE)
    assert [member.wait(PATIENCE) for member in members] == [0, 0, 0]

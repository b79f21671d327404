"""Shards that live workers share."""

import asyncio
import logging
import threading
import time
from datetime import datetime

import pytest

import leaselock
from conftest import PATIENCE, SHORT_TTL, eventually


class Group:
    """Workers with a thread for each shard. Notes who works on what."""

    def __init__(self, url, count):
        self.url, self.count = url, count
        self.at_work, self.tokens, self.problems = {}, {}, []

    def shards(self, owner):
        return leaselock.open(self.url).shards("ingest", self.count, ttl=SHORT_TTL, owner=owner)

    def start(self, owner):
        """Starts the main thread of a worker."""
        thread = threading.Thread(target=self.run, args=[owner], daemon=True)
        thread.start()
        return thread

    def run(self, owner):
        with self.shards(owner).join() as worker:
            worker.set_payload({"owner": owner})
            setattr(self, owner, worker)
            for shard in worker:
                threading.Thread(target=self.work, args=[owner, shard], daemon=True).start()

    def work(self, owner, shard):
        try:
            with shard:
                shard.confirm()
                assert shard.number not in self.at_work and shard.name == f"ingest/{shard.number}"
                assert shard.token > self.tokens.get(shard.number, 0)
                self.at_work[shard.number], self.tokens[shard.number] = owner, shard.token
                while not shard.is_revoked:
                    time.sleep(0.01)
                del self.at_work[shard.number]
        except BaseException as problem:
            self.problems.append(problem)
            raise

    def sizes(self):
        owners = list(self.at_work.values())
        return {owner: owners.count(owner) for owner in owners}


def test_threads_of_two_workers_share_the_shards(url):
    group = Group(url, 5)
    first = group.start("one")
    eventually("one worker has all shards", lambda: group.sizes() == {"one": 5})
    second = group.start("two")
    eventually("both have a fair share", lambda: group.sizes() == {"one": 3, "two": 2})
    members = group.shards("reader").members()
    assert [(member["owner"]["label"], len(member["shards"])) for member in members] == [("one", 3), ("two", 2)]
    assert members[1]["payload"] == {"owner": "two"}
    since = datetime.strptime(members[1]["since"], "%Y-%m-%dT%H:%M:%S.%f%z")
    assert abs(since.timestamp() - time.time()) < PATIENCE
    with pytest.raises(leaselock.LimitMismatch):
        leaselock.open(url).shards("ingest", 6).join()
    # Another thread ends the loop of the first worker.
    group.one.leave()
    first.join(PATIENCE)
    assert not first.is_alive() and not group.one.is_member
    eventually("the other one has all shards", lambda: group.sizes() == {"two": 5})
    group.two.leave()
    second.join(PATIENCE)
    assert group.at_work == {} and group.problems == [] and group.shards("reader").members() == []


def test_tasks_share_the_shards(store):
    async def main():
        shards, at_work = store.shards("x", 4, ttl=SHORT_TTL), {}

        async def work(owner, shard):
            async with shard:
                assert await shard.confirm_async() is None and at_work.setdefault(shard.number, owner) == owner
                await shard.revoked_async()
                assert shard.is_revoked
                del at_work[shard.number]

        async def run(owner, joined):
            async with await shards.join_async() as worker:
                joined.set_result(worker)
                await worker.set_payload_async(owner)
                return await asyncio.gather(*[asyncio.ensure_future(work(owner, shard)) async for shard in worker])

        async def until(sizes):
            while sorted(map(list(at_work.values()).count, set(at_work.values()))) != sizes:
                await asyncio.sleep(0.01)

        workers = [asyncio.get_running_loop().create_future() for _ in range(2)]
        first = asyncio.ensure_future(run("one", workers[0]))
        await until([4])
        second = asyncio.ensure_future(run("two", workers[1]))
        await until([2, 2])
        assert [member["payload"] for member in await shards.members_async()] == ["one", "two"]
        await (await workers[0]).leave_async()
        await first
        await until([4])
        second.cancel()  # The block of the worker ends, which ends the tasks.
        with pytest.raises(asyncio.CancelledError):
            await second
        assert at_work == {}

    asyncio.run(asyncio.wait_for(main(), PATIENCE))


def test_cancelled_wait_loses_no_shard(store):
    async def main():
        async with await store.shards("x", 20).join_async() as worker:
            numbers = set()
            while len(numbers) < 20:
                waiting = asyncio.ensure_future(worker.__anext__())
                await asyncio.sleep(0)
                waiting.cancel()
                shard = await worker.__anext__()
                numbers.add(shard.number)
                await shard.release_async()

    asyncio.run(asyncio.wait_for(main(), PATIENCE))


def test_lost_worker_raises(store):
    with pytest.raises(leaselock.Lost):
        with store.shards("x", 2, ttl=SHORT_TTL).join() as worker:
            shards = [next(worker), next(worker)]
            assert not any(shard.is_revoked for shard in shards)
            store.lock("x").break_lease(force=True)
            for _ in worker:
                raise AssertionError("there are two shards")
    assert not worker.is_member and all(shard.is_revoked for shard in shards)
    for call in [worker.check, worker.leave, shards[0].check, shards[0].confirm, lambda: worker.set_payload(1)]:
        with pytest.raises(leaselock.Lost):
            call()


def test_worker_leaves_without_the_shards_that_nobody_took(store):
    with store.shards("x", 3).join() as worker:
        with next(worker) as shard:
            assert isinstance(shard, leaselock.Guard) and shard.number in range(3)
    assert next(worker, None) is None and store.shards("x", 3).members() == []


def test_log_names_the_shards_that_keep_a_worker(store, caplog):
    worker = store.shards("x", 2).join()
    kept = next(worker)
    leaving = threading.Thread(target=worker.leave, daemon=True)
    with caplog.at_level(logging.WARNING, "leaselock"):
        leaving.start()
        eventually("it is logged", lambda: f"still has {kept.number}" in caplog.text)
    assert kept.is_revoked and kept.is_held
    kept.release()
    leaving.join(PATIENCE)
    assert not leaving.is_alive()


def test_exception_leaves_the_block_with_a_shard(store):
    """For example if no thread can start for the shard."""
    with pytest.raises(RuntimeError, match="no thread"):
        with store.shards("x", 2).join() as worker:
            for shard in worker:
                raise RuntimeError("no thread")
    assert shard.is_held and shard.is_revoked
    shard.release()
    eventually("the worker has left", lambda: not worker.is_member)


def test_dropped_shard_comes_back_with_a_warning(store):
    with store.shards("x", 1).join() as worker:
        with pytest.warns(ResourceWarning, match="x/0"):
            first = next(worker).token
        with next(worker) as again:
            assert again.token > first

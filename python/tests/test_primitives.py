"""Read-write locks, semaphores, elections, quorums and `once`."""

import json
import threading
import uuid
from concurrent.futures import ThreadPoolExecutor

import pytest

import leaselock
from conftest import PATIENCE, eventually, unix_only, url_on


def test_readers_share_and_writers_exclude(store):
    with store.read_lock("x") as one, store.read_lock("x", timeout=PATIENCE) as two:
        assert one.token and two.token
        assert store.write_lock("x").try_acquire() is None
    with store.write_lock("x", timeout=PATIENCE):
        assert store.read_lock("x").try_acquire() is None
    writer = store.write_lock("x", timeout=PATIENCE).acquire()
    with writer.downgrade() as reader:
        assert reader.token == writer.token and reader.is_held
        with store.read_lock("x", timeout=PATIENCE) as other:
            assert other.is_held
            with pytest.raises(leaselock.InvalidOptions):
                other.downgrade()
            assert other.is_held
    with pytest.raises(leaselock.WrongKind):
        store.lock("x").acquire()


def test_semaphore_grants_its_permits(store):
    with store.semaphore("x", 3, permits=2), store.semaphore("x", 3):
        assert store.semaphore("x", 3).try_acquire() is None
    with pytest.raises(leaselock.LimitMismatch):
        store.semaphore("x", 4).acquire()
    store.semaphore("x", 3).resize(4)
    with store.semaphore("x", 4, permits=4, timeout=PATIENCE):
        pass
    with pytest.raises(TypeError):
        store.lock("y").resize(2)


def test_lock_all_acquires_all_locks(store):
    with store.lock_all(["b", "a"]) as guard:
        assert sorted(guard.tokens) == ["a", "b"] and not hasattr(guard, "token")
        assert store.lock("a").try_acquire() is None
        guard.fence(name="a").put_new("data/one", b"1")
        with pytest.raises(ValueError, match="a, b"):
            guard.fence()
        with pytest.raises(TypeError):
            guard.renew()
    assert store.lock("b").inspect()["state"] == "free"


def test_election_has_one_leader(store):
    with store.election("x", owner="first") as term:
        assert store.election("x").try_acquire() is None
        assert store.election("x").inspect()["holders"][0]["token"] == term.token
        first = term.token
        assert store.election("x").leader()["term"] == first
    with store.election("x", timeout=PATIENCE) as term:
        assert term.token > first
        seen = store.election("x").observe()
        assert next(seen)["term"] == term.token
    assert next(seen) is None
    assert isinstance(store.election("x"), leaselock.Lock)


@unix_only
def test_fair_lock_serves_in_order_of_arrival(store, tmp_path):
    order = []
    held = store.lock("x", fair=True).acquire()

    def wait(number):
        # Open a store per thread, because threads that share a store also share one place in the queue.
        with leaselock.open(url_on("file", tmp_path)).lock("x", fair=True, timeout=PATIENCE):
            order.append(number)

    threads = []
    for number in range(3):
        threads.append(threading.Thread(target=wait, args=(number,)))
        threads[-1].start()
        queued = number + 1
        eventually("the waiter is in the queue", lambda: len(store.lock("x").inspect()["waiters"]) == queued)
    held.release()
    for thread in threads:
        thread.join(PATIENCE)
    assert order == [0, 1, 2]


@unix_only
def test_quorum_locks_a_majority_of_stores(tmp_path):
    stores = [leaselock.open(f"file://{tmp_path}/{name}?create=true") for name in "abc"]
    quorum = leaselock.Quorum(stores)
    with quorum.lock("x", ttl=10) as guard:
        assert guard.token and quorum.lock("x").try_acquire() is None
        assert sum(store.lock("x").inspect()["state"] == "held" for store in stores) >= 2
        info = quorum.lock("x").inspect()
        assert info["state"] == "held" and info["token"] == guard.token
        assert [member["url"] for member in info["members"]] == [store.url for store in stores]
        assert any(member["lock"]["state"] == "held" for member in info["members"])
        with pytest.raises(TypeError, match="one store"):
            quorum.lock("x").break_lease(force=True)
        with pytest.raises(TypeError, match="one store"):
            stores[0].lock_all(["a", "b"]).break_lease(force=True)
    with pytest.raises(leaselock.InvalidOptions):
        leaselock.Quorum(stores[:2]).lock("x")


def test_work_is_run_once(store):
    runs = []

    @store.once("pay/{order}", retention=3600)
    def pay(order, amount=1):
        runs.append((order, amount))
        return {"paid": amount}

    assert pay(1) == pay(order=1) == {"paid": 1}
    assert pay(2, amount=5) == {"paid": 5}
    assert runs == [(1, 1), (2, 5)]
    assert store.once("pay/1").inspect()["state"] == "done"


def test_failed_work_runs_again(store):
    once = store.once("x")

    def fail():
        raise OSError("the disk is full")

    with pytest.raises(OSError, match="disk"):
        once.run(fail)
    assert once.run(lambda number: number + 1, 41) == 42
    assert once.run(fail) == 42


def test_later_holder_fences_out_the_earlier_one(store):
    stale = store.lock("x").acquire()
    fence = stale.fence()
    claimed = fence.claim("data/manifest")
    assert claimed.data is None
    claimed.put(b"one")
    stale.release()
    with store.lock("x", timeout=PATIENCE) as guard:
        claimed_later = guard.fence().claim("data/manifest")
        assert claimed_later.data == b"one"
        with pytest.raises(leaselock.Fenced):
            claimed.put(b"late")
        claimed_later.put(b"two")
        guard.fence().put_fenced("data/other", b"three")
        with pytest.raises(leaselock.AlreadyExists):
            guard.fence().put_new("data/other", b"four")
    assert store.objects().read("data/manifest") == b"two"
    assert store.objects().read("data/nothing") is None


def test_concurrent_updates_all_count(url):
    name = f"data/{uuid.uuid4()}"
    stores = [leaselock.open(url) for _ in range(2)]

    def increment(old):
        return json.dumps({"count": json.loads(old)["count"] + 1 if old else 1}).encode()

    def count(store):
        for _ in range(5):
            store.objects().update(name, increment)

    # Wait for every result. A thread that failed or is still running would look like a lost update.
    with ThreadPoolExecutor() as threads:
        list(threads.map(count, stores))
    objects = stores[0].objects()
    assert objects.read(name) == b'{"count": 10}'
    assert objects.update(name, lambda old: None) is None

    def fail(old):
        raise KeyError(old)

    with pytest.raises(KeyError, match="10"):
        objects.update(name, fail)
    with pytest.raises(TypeError):
        objects.update(name, lambda old: "text")
    assert objects.read(name) == b'{"count": 10}'
    with pytest.raises(leaselock.AlreadyExists):
        objects.put_new(name, b"11")


def test_contradictory_polling_is_refused(store):
    with pytest.raises(leaselock.InvalidOptions, match="maximum polling interval"):
        store.lock("x", polling=leaselock.Polling(min_interval=2, max_interval=1)).acquire()


def test_once_checks_its_options_and_key_at_once(store):
    with pytest.raises(TypeError, match="tll"):
        store.once("x", tll=3)
    with pytest.raises(ValueError, match="ordre"):

        @store.once("pay/{ordre}")
        def pay(order):
            raise AssertionError

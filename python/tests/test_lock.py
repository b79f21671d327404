"""Locks, guards and objects."""

import contextlib
import json
import math
import pickle
import threading
from datetime import timedelta
from urllib.parse import parse_qsl, urlsplit, urlunsplit
from urllib.request import urlopen

import pytest

import leaselock
from conftest import FAST_RENEWAL, PATIENCE, eventually, unix_only, url_on


def test_lock_excludes_others_and_tokens_rise(url):
    first, second = leaselock.open(url), leaselock.open(url)
    with first.lock("etl/nightly", ttl=30, owner="one") as guard:
        assert guard.is_held and guard.name == "etl/nightly"
        assert 0 < guard.remaining <= 27
        assert second.lock("etl/nightly").try_acquire() is None
        with pytest.raises(leaselock.Timeout, match="held by one"):
            second.lock("etl/nightly", timeout=0.1).acquire()
        assert second.lock("etl/nightly").inspect()["state"] == "held"
    assert not guard.is_held
    with second.lock("etl/nightly", timeout=PATIENCE) as later:
        assert later.token > guard.token


def test_threads_and_stores_exclude_each_other(url):
    stores = [leaselock.open(url) for _ in range(2)]
    inside, most, tokens = [0], [0], []

    def work(store):
        for _ in range(3):
            with store.lock("x", timeout=PATIENCE) as guard:
                inside[0] += 1
                most[0] = max(most[0], inside[0])
                tokens.append(guard.token)
                inside[0] -= 1

    threads = [threading.Thread(target=work, args=(store,)) for store in stores for _ in range(2)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(PATIENCE)
    assert most == [1]
    assert tokens == sorted(set(tokens)) and len(tokens) == 12


def test_one_lock_object_serves_many_threads(store):
    lock, inside, most = store.lock("x", timeout=PATIENCE), [0], [0]

    def work():
        for _ in range(20):
            with lock:
                inside[0] += 1
                most[0] = max(most[0], inside[0])
                inside[0] -= 1

    threads = [threading.Thread(target=work) for _ in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(PATIENCE)
    assert most == [1]
    assert lock.inspect()["state"] == "free"


def test_threads_acquire_and_release_one_lock_object(store):
    """The threads use the lock as they would a `threading.Lock`."""
    lock, inside, most = store.lock("x", timeout=PATIENCE), [0], [0]

    def work():
        for _ in range(20):
            lock.acquire()
            inside[0] += 1
            most[0] = max(most[0], inside[0])
            inside[0] -= 1
            assert lock.release() is True

    threads = [threading.Thread(target=work) for _ in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(PATIENCE)
    assert most == [1] and not lock.is_held


def test_lost_lease_raises_and_calls_back(url):
    store = leaselock.open(url)
    reasons = []
    with pytest.raises(leaselock.Lost, match="broken by ops: stuck"):
        with store.lock("x", renew_every=FAST_RENEWAL) as guard:
            guard.on_lost(reasons.append)
            guard.check()
            leaselock.open(url).lock("x").break_lease(expect=guard.token, reason="stuck", by="ops")
            eventually("the loss is noticed", lambda: not guard.is_held)
            eventually("the callback runs", lambda: reasons)
            with pytest.raises(leaselock.Lost):
                guard.check()
            with pytest.raises(leaselock.Lost):
                guard.renew()
    assert "stuck" in reasons[0]
    assert guard.remaining == 0


def test_confirmation_reads_the_record(url):
    store = leaselock.open(url)
    for guard in [store.lock("x", ttl=3600).acquire(), store.lock_all(["a", "b"], ttl=3600).acquire()]:
        guard.confirm()
        leaselock.open(url).lock(min(guard.tokens)).break_lease(force=True)
        assert guard.is_held, "the next renewal is far"
        with pytest.raises(leaselock.Lost):
            guard.confirm()
        assert not guard.is_held


def test_guard_knows_how_the_last_hold_ended(url):
    lock, operator = leaselock.open(url).lock("x"), leaselock.open(url).lock("x")
    with lock as first:
        assert first.previous is None
    second = operator.acquire(timeout=PATIENCE)
    assert second.previous == operator.inspect()["history"][-1]
    assert second.previous["token"] == first.token and second.previous["ended"] == "released"
    lock.break_lease(force=True, now=True, by="ops")
    with lock as third:
        assert (third.previous["ended"], third.previous["by"]) == ("broken", "ops")


def test_exception_of_the_block_wins_over_lost(store):
    with pytest.raises(KeyError):
        with store.lock("x", renew_every=FAST_RENEWAL) as guard:
            store.lock("x").break_lease(force=True)
            eventually("the loss is noticed", lambda: not guard.is_held)
            raise KeyError("of the work")


def test_guard_without_a_block_releases(store):
    lock = store.lock("x")
    with lock.acquire() as guard:
        assert lock.try_acquire() is None
    assert guard.release() is True, "a second release is not an error"
    guard = lock.acquire(timeout=PATIENCE)
    assert guard.release() is True


def test_payload_and_renewals_are_recorded(store):
    with store.lock("x", payload={"step": 1}) as guard:
        assert store.lock("x").inspect()["payload"] == {"step": 1}
        guard.set_payload({"step": 2, "done": [1, None]})
        guard.renew()
        info = store.lock("x").inspect()
        assert info["payload"] == {"step": 2, "done": [1, None]}
        assert info["holders"][0]["renewals"] >= 2


def test_times_are_seconds_or_timedeltas(store):
    with store.lock("x", ttl=timedelta(seconds=7), timeout=timedelta(seconds=1)):
        assert store.lock("x").inspect()["holders"][0]["ttl_ms"] == 7000
    with store.lock("x", ttl=30.5, polling=leaselock.Polling.fast()):
        assert store.lock("x").inspect()["holders"][0]["ttl_ms"] == 30500
    for wrong, error in [(-1, ValueError), (float("nan"), ValueError), ("30", TypeError)]:
        with pytest.raises(error):
            store.lock("x", ttl=wrong)


@unix_only
def test_detached_lease_resumes_in_another_process(store, tmp_path):
    left = store.lock("x", ttl=60, auto_renew=False).acquire().detach()
    other = leaselock.open(f"file://{tmp_path}/locks")
    assert other.lock("x").try_acquire() is None
    guard = other.lock("x").resume(left["holder"])
    assert guard.token == left["token"]
    guard.release()
    left = store.lock("x", ttl=60, auto_renew=False).acquire().detach()
    other.lock("x").release_detached(left["holder"])
    with pytest.raises(leaselock.Lost, match="released|back"):
        other.lock("x").resume(left["holder"])
    with pytest.raises(ValueError, match="UUID"):
        other.lock("x").resume("me")


def test_list_finds_locks_by_prefix(store):
    for name in ["a/1", "a/2", "b"]:
        store.lock(name).acquire().release()
    assert sorted(info["name"] for info in store.list("a/")) == ["a/1", "a/2"]
    assert len(list(store.list())) == 3


def test_listings_select_by_kind_and_age(store):
    store.lock("a/lock").acquire().release()
    store.once("a/key").run(lambda: 1)
    assert list(store.names("a/")) == ["a/key", "a/lock"]
    assert [info["name"] for info in store.list(since=86400)] == ["a/key", "a/lock"]
    assert [info["name"] for info in store.list_once(since=86400)] == ["a/key"]

    # Once the clock has advanced, `since=0` excludes every write.
    def recent():
        return [*store.names(since=0), *store.list(since=0), *store.list_once(since=0)]

    eventually("no write is recent", lambda: not recent())


def test_diagnose_reports_a_fit_store(store):
    assert store.diagnose()["fit"] is True


def test_another_thread_can_leave_a_block(store):
    """This happens with generators that run on a thread pool."""
    lock = store.lock("x")

    @contextlib.contextmanager
    def holding():
        with lock:
            yield

    block, entered, left = holding(), threading.Event(), threading.Event()

    def enter():
        block.__enter__()
        entered.set()
        left.wait(PATIENCE)

    thread = threading.Thread(target=enter)
    thread.start()
    entered.wait(PATIENCE)
    block.__exit__(None, None, None)
    left.set()
    thread.join(PATIENCE)
    assert store.lock("x").try_acquire() is not None


def test_refused_detach_keeps_the_lock(store):
    guards = [
        store.lock("l").acquire(),
        store.write_lock("w").acquire(),
        store.semaphore("s", 2).acquire(),
        store.election("e").acquire(),
    ]
    for guard in guards:
        with pytest.raises(TypeError, match="only a plain lock.*auto_renew=False"):
            guard.detach()
        assert guard.is_held
    with pytest.raises(leaselock.InvalidOptions, match="writer"):
        guards[0].downgrade()
    assert guards[0].is_held


def test_second_release_returns_the_first_outcome(store):
    guard = store.lock("x").acquire()
    assert [guard.release(), guard.release()] == [True, True]
    guard = store.lock("x", renew_every=FAST_RENEWAL).acquire()
    store.lock("x").break_lease(force=True)
    eventually("the loss is noticed", lambda: not guard.is_held)
    for _ in range(2):
        with pytest.raises(leaselock.Lost):
            guard.release()


def test_release_waits_for_a_renewal(store):
    for _ in range(50):
        guard = store.lock("x", auto_renew=False).acquire()
        renewing = threading.Thread(target=renew, args=(guard,))
        renewing.start()
        assert guard.release() is True and not guard.is_held
        renewing.join(PATIENCE)


def renew(guard):
    with contextlib.suppress(leaselock.Lost):
        guard.renew()


@unix_only
def test_none_means_default_and_bool_is_no_time(store, tmp_path):
    for nonsense in [True, False]:
        with pytest.raises(TypeError, match="try_acquire"):
            store.lock("x").acquire(timeout=nonsense)
    # Programs often forward unset options as None.
    leaselock.open(f"file://{tmp_path}/locks", prefix=None, endpoint=None)


def test_on_lost_accepts_only_functions(store):
    guard = store.lock("x").acquire()

    async def coroutine(reason):
        raise AssertionError

    for nonsense in [5, coroutine]:
        with pytest.raises(TypeError, match="function"):
            guard.on_lost(nonsense)


def test_objects_get_headers_and_metadata(tmp_path):
    url = url_on("ministack", tmp_path)
    parts = urlsplit(url)
    new, fenced = "data/new.json", "data/fenced.json"
    with leaselock.open(url).lock("x") as guard:
        fence = guard.fence(headers={"content-type": "application/json"}, metadata={"job": "nightly"})
        fence.put_new(new, b"{}")
        fence.put_fenced(fenced, b"{}")
        with pytest.raises(ValueError, match='"ETag" is not supported; use one of Cache-Control, .*metadata'):
            guard.fence(headers={"ETag": "1"})
    endpoint = dict(parse_qsl(parts.query))["aws_endpoint"]
    for path in [new, fenced]:
        with urlopen(f"{endpoint}/{parts.netloc}{parts.path}/{path}") as answer:
            assert answer.headers["Content-Type"] == "application/json"
            assert answer.headers["x-amz-meta-job"] == "nightly"


def test_paths_of_objects_begin_below_the_url_on_every_store(url):
    store = leaselock.open(url)
    with store.lock("x") as guard:
        claimed = guard.fence().claim("data/x")
        claimed.put(b"[1]")
        assert claimed.path == "data/x"
    parts = urlsplit(url)
    for other in [
        leaselock.open(urlunsplit(parts._replace(path=f"{parts.path}/data"))),
        leaselock.open(url, prefix="data"),
    ]:
        assert other.objects().read("x") == b"[1]"


def test_guard_fences_objects_of_another_store(store, url):
    other = leaselock.open(url)
    with store.lock("x", timeout=PATIENCE) as stale:
        claimed = stale.fence(other.objects()).claim("data/x")
        claimed.put(b"[1]")
    with store.lock("x", timeout=PATIENCE) as guard:
        guard.fence(other.objects()).claim("data/x")
        with pytest.raises(leaselock.Fenced):
            claimed.put(b"[3]")
        with store.lock_all(["a", "b"]) as several:
            several.fence(other.objects(), name="a").put_new("data/y", b"[2]")
    assert [other.objects().read(path) for path in ["data/x", "data/y"]] == [b"[1]", b"[2]"]
    assert store.objects().read("data/x") is None or store.url == other.url


def test_content_other_than_json_needs_allow_padding_on_s3(tmp_path):
    store = leaselock.open(url_on("minio", tmp_path), check=False)
    padded = pickle.loads(pickle.dumps(store.objects(allow_padding=True)))
    state = pickle.dumps({"count": 1})
    with store.lock("x") as guard:
        guard.fence().put_fenced("averages", json.dumps([math.nan, math.inf, -math.inf]).encode("utf-8-sig"))
        for objects in [None, store.objects()]:
            with pytest.raises(leaselock.InvalidOptions, match="allow_padding"):
                guard.fence(objects).put_fenced("state", state)
        assert store.objects().read("state") is None
        guard.fence(padded).put_fenced("state", state)
    assert store.objects().read("state") == state
    with pytest.raises(TypeError, match="bool"):
        store.objects(allow_padding="no")


def test_all_buffers_are_written(store):
    objects = store.objects()
    for number, data in enumerate([b"1", bytearray(b"1"), memoryview(b"1"), memoryview(b"1-1")[::3][:1]]):
        objects.put_new(f"data/{number}", data)
        assert objects.read(f"data/{number}") == b"1"
    for nonsense in ["text", 7, [49]]:
        with pytest.raises(TypeError, match="expected bytes"):
            objects.put_new("data/x", nonsense)


def test_broken_lock_stays_busy_until_its_holder_has_stopped(store):
    operator = store.lock("x")
    with pytest.raises(leaselock.Lost):
        with store.lock("x") as guard:
            assert operator.break_lease(force=True)["pending_ms"] == 30_000
            with pytest.raises(leaselock.Lost):
                guard.renew()
            assert operator.inspect()["holders"][0]["broken"]
    assert operator.inspect()["history"][-1]["ended"] == "broken"
    with pytest.raises(leaselock.Lost):
        with store.lock("x"):
            assert operator.break_lease(force=True, now=True)["pending_ms"] is None
            assert operator.inspect()["state"] == "free"

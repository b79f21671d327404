"""`Store.prune`, blocking and in asyncio."""

import asyncio
import signal
import socket
import threading
from datetime import timedelta

import pytest

import leaselock
from conftest import PATIENCE, url_on
from leaselock.testing import FakeStore

HOUR = 3600


@pytest.fixture(params=["blocking", "asyncio"])
def prune(request):
    """A function that calls a store's `prune` or `prune_async`."""
    if request.param == "blocking":
        return lambda store, *arguments, **options: store.prune(*arguments, **options)
    return lambda store, *arguments, **options: asyncio.run(store.prune_async(*arguments, **options))


@pytest.fixture
def fake():
    return FakeStore()


def use(lock):
    with lock as guard:
        return guard.token


def test_old_records_go_and_tokens_keep_rising(fake, prune):
    store = fake.store
    old_token = use(store.lock("users/old"))
    use(store.lock("other/old"))
    fake.advance(2 * HOUR)
    use(store.lock("users/recent"))

    assert prune(store)["deleted"] == {}, "the default age is 30 days"
    expected = {"dry_run": True, "deleted": {"lock": 1}, "kept": {"recent": 1}, "unknown": 0, "unfit": None}
    assert prune(store, "users/", older_than=HOUR, dry_run=True) == expected
    assert len(list(store.names())) == 3

    progress = leaselock.PruneProgress()
    report = prune(store, "users/", older_than=timedelta(hours=1), progress=progress)
    assert report == progress.report() == {**expected, "dry_run": False}
    assert sorted(store.names()) == ["other/old", "users/recent"]
    assert use(store.lock("users/old")) > old_token


def test_results_and_payloads_stay_unless_they_may_go(fake, prune):
    store = fake.store
    for key, retention in ("expired", HOUR), ("retained", 100 * HOUR), ("forever", None):
        store.once(key, retention=retention).run(lambda: "receipt")
    use(store.lock("cursor", payload=7))
    fake.advance(2 * HOUR)

    results = {"result_retained": 1, "result_forever": 1}
    report = prune(store, older_than=HOUR)
    assert (report["deleted"]["once"], "lock" in report["deleted"]) == (1, False)
    assert report["kept"].keys() == {*results, "payload"}

    assert prune(store, older_than=HOUR, also=["payloads"])["deleted"] == {"lock": 1}
    report = prune(store, older_than=HOUR, also=("payloads", "crashes"))
    assert (report["deleted"], report["kept"]) == ({}, results)


def test_wrong_arguments_are_refused(store, prune):
    with pytest.raises(leaselock.InvalidOptions, match="minimum age for pruning is 1h"):
        prune(store, older_than=30)  # The caller meant days, not seconds.
    with pytest.raises(ValueError, match="'payloads'"):
        prune(store, also=["results"])
    with pytest.raises(TypeError):
        prune(store, also="payloads")


@pytest.mark.parametrize(("prefix", "error"), [("", leaselock.InvalidName), (None, TypeError)])
def test_only_an_omitted_prefix_means_the_whole_store(fake, prune, prefix, error):
    use(fake.store.lock("cursor"))
    fake.advance(2 * HOUR)

    with pytest.raises(error, match="leave the argument out"):
        prune(fake.store, prefix, older_than=HOUR)
    assert prune(fake.store, older_than=HOUR)["deleted"]["lock"] == 1


def test_store_that_ignores_the_condition_raises(tmp_path, prune):
    store = leaselock.open(url_on("minio", tmp_path))
    progress = leaselock.PruneProgress()
    with pytest.raises(leaselock.UnfitStore):
        prune(store, progress=progress)
    assert progress.report()["unfit"]


@pytest.fixture
def silent():
    """A store that never responds, and a function that waits for its first request."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(PATIENCE)
        endpoint = f"http://127.0.0.1:{listener.getsockname()[1]}"
        keys = {"access_key_id": "id", "secret_access_key": "secret"}
        connections = []
        store = leaselock.open("s3://bucket", endpoint=endpoint, allow_http=True, region="region", **keys)
        yield store, lambda: connections.append(listener.accept()[0])
        for connection in connections:
            connection.close()


def test_ctrl_c_ends_the_call_and_leaves_the_counts(silent):
    store, await_request = silent
    progress = leaselock.PruneProgress()

    def interrupt():
        await_request()
        signal.raise_signal(signal.SIGINT)

    user = threading.Thread(target=interrupt)
    with pytest.raises(KeyboardInterrupt):
        user.start()
        store.prune(dry_run=True, progress=progress)
    user.join()
    assert progress.report()["dry_run"] is True


def test_cancellation_ends_the_coroutine(silent):
    store, await_request = silent

    async def main():
        progress = leaselock.PruneProgress()
        pruning = asyncio.create_task(store.prune_async(dry_run=True, progress=progress))
        await asyncio.to_thread(await_request)
        assert progress.report()["dry_run"] is True, "another task sees the run"
        pruning.cancel()
        with pytest.raises(asyncio.CancelledError):
            await pruning

    asyncio.run(main())

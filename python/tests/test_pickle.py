"""Sending stores and locks to other processes, as joblib, Dask and Ray do."""

import pickle
import pickletools
import threading
from copy import copy as shallow_copy, deepcopy
from datetime import timedelta

import boto3
import cloudpickle
import joblib
import pytest

import leaselock
from conftest import PATIENCE
from leaselock.testing import FakeStore


def copy(thing):
    return pickle.loads(pickle.dumps(thing))


def test_locks_of_all_kinds_can_be_pickled(store):
    options = {"ttl": timedelta(seconds=7), "owner": "me", "polling": leaselock.Polling(max_interval=1), "timeout": 1}
    for lock in [
        *(
            store.lock("a", payload={"a": 1}, **options),
            store.read_lock("b", **options),
            store.write_lock("c", **options),
        ),
        *(store.semaphore("d", 3, permits=2, **options), store.lock_all(["e", "f"], ttl=7), store.election("g", ttl=7)),
        leaselock.Quorum([store]).lock("h", ttl=7),
    ]:
        again = copy(lock)
        assert type(again) is type(lock) and repr(again) == repr(lock)
        with again as guard:
            for name in guard.tokens:
                assert store.lock(name).inspect()["holders"][0]["ttl_ms"] == 7000
    with store.lock("a", **options):
        with pytest.raises(leaselock.Timeout, match="me"):
            copy(store.lock("a", **options)).acquire()


def test_stores_and_what_they_make_can_be_pickled(store, tmp_path):
    prefixed = leaselock.open(f"file://{tmp_path}/locks", prefix="a")
    again = copy(prefixed)
    assert again.url == prefixed.url == f"{store.url}/a"
    with again.lock("x"):
        assert leaselock.open(again.url).lock("x").locked()
        assert store.lock("a/x").locked()
    copy(store.objects()).put_new("data/x", b"1")
    assert store.objects().read("data/x") == b"1"
    assert copy(store.once("o", ttl=7)).run(lambda: 7) == store.once("o").run(lambda: 8) == 7


def test_pickles_name_no_private_file_of_a_class(store):
    """A pickle may sit in a job queue while the package is upgraded."""
    lock = leaselock.Quorum([store]).lock("x", polling=leaselock.Polling.fast())
    names = {argument for code, argument, _ in pickletools.genops(pickle.dumps(lock, 0)) if code.name == "GLOBAL"}
    assert {name for name in names if "leaselock" in name} == {
        "leaselock._leaselock open",
        "leaselock Quorum",
        "leaselock Polling",
    }


def test_pickles_of_keys_and_overviews_keep_their_files(store):
    """Pickles name these two classes' files, so the classes can't move without breaking pickles across an upgrade."""
    assert b"leaselock._once\nOnce" in pickle.dumps(store.once("x"), 0)
    assert b"leaselock._overview\nOverview" in pickle.dumps(store.status(), 0)


def test_guard_refuses_to_be_pickled(store):
    with store.lock("x") as guard, pytest.raises(TypeError, match="guard.token.*in each process"):
        pickle.dumps(guard)


def test_iterator_refuses_to_be_pickled(store):
    with pytest.raises(TypeError, match="make a list"):
        pickle.dumps(store.names())


def test_fences_say_what_to_pass_instead(store):
    with store.lock("x") as guard:
        for thing in [guard.fence(), guard.fence().claim("data/x")]:
            with pytest.raises(TypeError, match="cannot be pickled.*guard.token"):
                pickle.dumps(thing)


def hold(lock):
    with lock as guard:
        return guard.token


def test_store_in_memory_is_not_copied():
    with FakeStore() as fake:
        for store in [leaselock.open("memory:///"), fake.store]:
            for thing in [store, store.lock("x"), store.once("x"), store.each("x")]:
                with pytest.raises(TypeError, match="locks of its own"):
                    copy(thing)
            with pytest.raises(TypeError, match="locks of its own"):
                deepcopy(store)


def test_deep_copy_of_a_lock_or_key_keeps_its_store_in_memory():
    with FakeStore() as fake:
        for store in [leaselock.open("memory:///"), fake.store]:
            with store.lock("y"):
                assert deepcopy(store.lock("y")).locked()
            assert deepcopy(store.once("z")).run(lambda: 1) == store.once("z").run(lambda: 2) == 1


def test_processes_of_joblib_share_a_lock(store):
    lock = store.lock("x", timeout=PATIENCE)

    @lock
    def decorated(*, guard):
        return guard.token

    work = [joblib.delayed(hold)(lock), joblib.delayed(decorated)()] * 2
    tokens = joblib.Parallel(n_jobs=2, backend="loky")(work)
    assert len(set(tokens)) == 4


def credentials():
    return {"access_key_id": "id", "secret_access_key": "secret"}


def test_provider_that_cannot_be_pickled_is_explained():
    for provider in [boto3.Session().get_credentials, lambda: credentials()]:
        store = leaselock.open("s3://lake", credential_provider=provider)
        for thing in [store, store.lock("x"), store.once("x")]:
            with pytest.raises(
                TypeError, match="credential_provider.*top level of a module.*in each process"
            ) as raised:
                pickle.dumps(thing)
            assert raised.value.__cause__

    mutex = threading.Lock()
    with pytest.raises(TypeError, match="credential_provider"):
        cloudpickle.dumps(leaselock.open("s3://lake", credential_provider=lambda: mutex and credentials()))


def test_provider_is_only_refused_if_the_pickler_would_fail():
    assert copy(leaselock.open("s3://lake", credential_provider=credentials)).url == "s3://lake"
    store = leaselock.open("s3://lake", credential_provider=lambda: credentials())
    for again in [pickle.loads(cloudpickle.dumps(store)), shallow_copy(store), deepcopy(store)]:
        assert again.url == store.url

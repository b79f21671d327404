"""Lists that are too large, and values that come from a file with a byte order mark."""

import itertools

import pytest

import leaselock


@pytest.mark.parametrize("length", [1, 100_000])
def test_endless_list_is_refused(store, length):
    with pytest.raises(leaselock.InvalidOptions):
        store.each("job").run(itertools.repeat("a" * length), pytest.fail)


def test_item_over_the_limit_is_refused(store):
    with pytest.raises(leaselock.InvalidName):
        store.each("job").run(["a", "a" * (2**20 + 1)], pytest.fail)


@pytest.mark.parametrize("marked", ['\ufeff{"cents": 5}', b'\xef\xbb\xbf{"cents": 5}'])
def test_fingerprint_is_the_same_with_a_mark(store, marked):
    store.once("k", fingerprint={"cents": 5}).run(lambda: 1)
    assert store.once("k", fingerprint=marked).run(lambda: 2) == 1


def test_holder_id_may_come_from_a_marked_file(store):
    holder = store.lock("x", ttl=600, auto_renew=False).acquire().detach()["holder"]
    assert store.lock("x").resume(f"\ufeff{holder}\r\n").release()

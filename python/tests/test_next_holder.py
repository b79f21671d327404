"""What a failure means for the next writer and the next leader."""

from datetime import datetime

import pytest

from leaselock.testing import FakeStore


def test_reader_does_not_hide_a_failure_from_the_next_writer(store):
    with pytest.raises(KeyError), store.write_lock("x"):
        raise KeyError
    with store.read_lock("x"):
        pass
    with store.write_lock("x") as guard:
        assert guard.previous["ended"] == "failed"


def test_failed_leader_leaves_the_lock_to_others_for_a_polling_interval():
    with FakeStore() as fake:
        with pytest.raises(KeyError), fake.store.election("x"):
            raise KeyError
        with fake.store.election("x"):
            pass
        failed, following = fake.store.election("x").inspect()["history"]
    pause = datetime.fromisoformat(following["from"]) - datetime.fromisoformat(failed["to"])
    assert pause.total_seconds() >= 4.9

"""Tests how a `max_hold` that ends before the work can start reaches Python. The rule is tested in tests/it."""

import asyncio

import pytest
from conftest import url_on

import leaselock

#: Shorter than any write to the emulator.
TOO_SHORT = 0.001


@pytest.fixture
def store(tmp_path):
    return leaselock.open(url_on("ministack", tmp_path))


def test_items_fail(store):
    ran = []

    with pytest.raises(leaselock.ItemsFailed) as failed:
        store.each("batch", max_hold=TOO_SHORT).run(["a", "b"], ran.append)

    assert (ran, len(failed.value.report["failures"])) == ([], 2)


def test_leader_does_not_campaign_again(store):
    async def work(guard):
        pytest.fail("the work ran")

    with pytest.raises(leaselock.Lost) as lost:
        asyncio.run(store.election("leader", max_hold=TOO_SHORT).lead_async(work))

    assert lost.value.reason == "max_hold"

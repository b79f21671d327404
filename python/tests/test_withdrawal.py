"""A cancelled coroutine leaves the queue before it ends, because its process may be frozen immediately afterwards."""

import asyncio
import threading
import time
from types import SimpleNamespace

import pytest

import leaselock
from conftest import PATIENCE, eventually, url_on
from slow_link import slow_link


@pytest.fixture
def link(tmp_path):
    """One prefix opened twice: `near` directly, and `far` through a slow link that only works while `is_up` is set."""
    is_up = threading.Event()
    is_up.set()

    def hold_up(request):
        # Without this delay, a background cleanup would often finish before the test checks.
        time.sleep(0.1)
        is_up.wait(PATIENCE)

    url = url_on("ministack", tmp_path)
    with slow_link(url, hold_up) as far_url:
        far = leaselock.open(far_url, check=False)
        yield SimpleNamespace(near=leaselock.open(url, check=False), far=far, is_up=is_up)
        is_up.set()
        far.shutdown()


def waiters(link):
    return link.near.lock("x").inspect()["waiters"]


async def cancel_in_the_queue(link, lock, before_cancel=lambda: None):
    waiting = asyncio.ensure_future(lock.acquire_async())
    await asyncio.to_thread(eventually, "a waiter in the queue", lambda: waiters(link))
    before_cancel()
    waiting.cancel()
    await asyncio.wait({waiting}, timeout=PATIENCE)
    assert waiting.cancelled()


@pytest.mark.parametrize("kind", ["semaphore", "fair lock"])
def test_cancelled_waiter_has_left_the_queue(link, monkeypatch, kind):
    def lock_on(store):
        return store.semaphore("x", 1) if kind == "semaphore" else store.lock("x", fair=True)

    # The default timeout is too short for a host that stalls.
    monkeypatch.setattr("leaselock._asyncio.WITHDRAWAL_TIMEOUT", PATIENCE, raising=False)
    with lock_on(link.near):
        asyncio.run(cancel_in_the_queue(link, lock_on(link.far)))
        assert waiters(link) == []


def test_cancellation_does_not_wait_for_a_store_that_is_down(link):
    # With this TTL, the cleanup doesn't give up before the test times out.
    with link.near.semaphore("x", 1):
        asyncio.run(cancel_in_the_queue(link, link.far.semaphore("x", 1, ttl=600), link.is_up.clear))
        assert waiters(link) != []
        link.is_up.set()
        eventually("the waiter leaves in the background", lambda: not waiters(link))

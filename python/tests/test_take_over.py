"""`FakeStore.take_over`."""

import asyncio

import pytest

import leaselock
from leaselock.testing import FakeStore


def test_leader_that_campaigns_again_at_once_stays_on_standby():
    async def main(fake):
        terms = asyncio.Queue()

        async def serve(guard):
            terms.put_nowait(guard)
            await asyncio.Event().wait()

        election = fake.store.election("scheduler")
        service = asyncio.create_task(election.lead_async(serve))
        term = await terms.get()

        successor = fake.take_over("scheduler")
        assert not term.is_held and successor.token == term.token + 1
        fake.advance(60)
        assert (await election.leader_async())["owner"]["label"] == "another process" and terms.empty()

        successor.release()
        fake.advance(10)
        assert (await terms.get()).is_held
        service.cancel()

    for _ in range(10):
        with FakeStore() as fake:
            asyncio.run(main(fake))


def test_only_a_held_lock_or_key_can_be_taken_over():
    with FakeStore() as fake:
        with pytest.raises(leaselock.NotHeld):
            fake.take_over("a")

        run = fake.store.once("a").start()
        with fake.take_over("a") as successor:
            assert successor.is_held and not run.is_held


def test_every_loss_names_its_lock() -> None:
    with FakeStore() as fake:
        guard = fake.store.lock("orders").acquire()
        fake.take_over("orders")
        for call in [guard.check, guard.renew, guard.release]:
            with pytest.raises(leaselock.Lost) as raised:
                call()
            assert (str(raised.value).count("orders"), raised.value.reason) == (1, "broken")

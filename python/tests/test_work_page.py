"""The patterns for Python in docs/concepts/work.md, each beside a control that lacks its precaution."""

import asyncio
import concurrent.futures
import contextlib
import re
import threading
from pathlib import Path

import pytest
from conftest import PATIENCE, unix_only

# check.sh copies the documents beside the tests.
DOCS = next(folder / "docs" for folder in Path(__file__).parents if (folder / "docs").is_dir())
WITH_THREADS, WITH_TASKS = re.findall(r"```python\n(.*?)```", (DOCS / "concepts/work.md").read_text("utf-8"), re.DOTALL)


def load_all_from(code, store, load, **names):
    names = {"asyncio": asyncio, "ThreadPoolExecutor": concurrent.futures.ThreadPoolExecutor, **names}
    names.update(store=store, load=load, tables=["other", "slow"])
    exec(code, names)
    return names["load_all"]


def does_rival_get_in(store, is_expected):
    """A rival can only wait for a while to see that it stays out."""
    try:
        with store.lock("orders", timeout=PATIENCE if is_expected else 0.5):
            return True
    except TimeoutError:
        return False


class Parts:
    """The slow part works until the test ends it. The other one fails, or succeeds, as soon as that has begun."""

    def __init__(self, fails):
        self.fails = fails
        self.has_begun, self.may_end = threading.Event(), threading.Event()

    def load(self, table):
        if table == "slow":
            self.has_begun.set()
            assert self.may_end.wait(PATIENCE)
            return
        assert self.has_begun.wait(PATIENCE)
        if self.fails:
            raise ConnectionError

    async def load_async(self, table):
        try:
            await asyncio.to_thread(self.load, table)
        finally:
            # Like an upload that is aborted, the slow part takes its time to end after a cancellation.
            if table == "slow":
                await asyncio.to_thread(self.may_end.wait, PATIENCE)


async def play(store, parts, call, is_control):
    """Look for a second holder while the slow part works. Without a failing part, the caller gives up."""
    caller = asyncio.ensure_future(call)
    try:
        assert await asyncio.to_thread(parts.has_begun.wait, PATIENCE)
        if not parts.fails:
            caller.cancel()
        assert await asyncio.to_thread(does_rival_get_in, store, is_control) == is_control
    finally:
        parts.may_end.set()

    with pytest.raises((ConnectionError, ExceptionGroup) if parts.fails else asyncio.CancelledError):
        await caller
    assert await asyncio.to_thread(does_rival_get_in, store, True)


@pytest.mark.parametrize("fails", [True, False], ids=["a part fails", "the caller gives up"])
def test_threads_end_under_the_lock(store, fails):
    parts = Parts(fails)
    load_all = load_all_from(WITH_THREADS, store, parts.load)
    asyncio.run(play(store, parts, asyncio.to_thread(load_all), is_control=False))


def test_control_with_a_shared_pool_lets_a_rival_in(store):
    parts = Parts(fails=True)
    with concurrent.futures.ThreadPoolExecutor() as shared:
        load_all = load_all_from(WITH_THREADS, store, parts.load, ThreadPoolExecutor=lambda: contextlib.nullcontext(shared))
        asyncio.run(play(store, parts, asyncio.to_thread(load_all), is_control=True))


def test_control_with_the_lock_outside_the_thread_lets_a_rival_in(store):
    parts = Parts(fails=False)

    async def load_all():
        async with store.lock("orders"):
            await asyncio.to_thread(parts.load, "slow")

    asyncio.run(play(store, parts, load_all(), is_control=True))


@pytest.mark.parametrize("fails", [True, False], ids=["a part fails", "the caller gives up"])
def test_tasks_end_under_the_lock(store, fails):
    parts = Parts(fails)
    load_all = load_all_from(WITH_TASKS, store, parts.load_async)
    asyncio.run(play(store, parts, load_all(), is_control=False))


@pytest.mark.parametrize(
    ("fails", "wait"), [(True, "asyncio.gather(*parts)"), (False, "asyncio.shield(asyncio.gather(*parts))")], ids=["gather", "shield"]
)
def test_control_without_the_task_group_lets_a_rival_in(store, fails, wait):
    parts = Parts(fails)
    code = WITH_TASKS.partition("    async with")[0] + f"    parts = map(load, tables)\n    await {wait}\n"
    asyncio.run(play(store, parts, load_all_from(code, store, parts.load_async)(), is_control=True))


@unix_only
@pytest.mark.parametrize(("shield", "expected_charges"), [("around", 1), ("inside", 2)])
def test_shield_of_anyio_protects_a_payment_only_around_the_call(store, shield, expected_charges):
    import anyio

    charges = []

    async def charge(request):
        with anyio.CancelScope(shield=shield == "inside"):
            charges.append("paid")
            request.cancel()
            # The cancellation takes some turns of the event loop to arrive.
            for _ in range(100):
                await asyncio.sleep(0)

    async def main():
        for _ in range(2):
            with anyio.CancelScope() as request, anyio.CancelScope(shield=shield == "around"):
                await store.once("pay", timeout=PATIENCE).run_async(charge, request)

    asyncio.run(main())
    assert len(charges) == expected_charges

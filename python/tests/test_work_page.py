"""Tests the Python patterns in docs/concepts/work.md, each with a control that omits its precaution."""

import asyncio
import concurrent.futures
import contextlib
import re
import threading
from pathlib import Path

import pytest
from conftest import PATIENCE

# check.sh copies `docs` next to the tests.
DOCS = next(folder / "docs" for folder in Path(__file__).parents if (folder / "docs").is_dir())
WITH_THREADS, WITH_TASKS = re.findall(r"```python\n(.*?)```", (DOCS / "concepts/work.md").read_text("utf-8"), re.DOTALL)


def load_all_from(code, store, load, **names):
    names = {"asyncio": asyncio, "ThreadPoolExecutor": concurrent.futures.ThreadPoolExecutor, **names}
    names.update(store=store, load=load, tables=["other", "slow"])
    exec(code, names)
    # Only the asyncio pattern wraps its work in a request handler.
    return names.get("handle_request", names["load_all"])


def does_rival_get_in(store, is_expected):
    """Returns whether a rival acquires the lock. If it's expected to stay out, we can only wait briefly to check."""
    try:
        with store.lock("orders", timeout=PATIENCE if is_expected else 0.5):
            return True
    except TimeoutError:
        return False


class Parts:
    """The slow part runs until the test ends it. The other part fails or succeeds as soon as the slow one starts."""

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


async def play(store, parts, call, is_control):
    """Checks for a second holder while the slow part is running. If no part fails, the caller is cancelled instead."""
    caller = asyncio.ensure_future(call)
    try:
        assert await asyncio.to_thread(parts.has_begun.wait, PATIENCE)
        if not parts.fails:
            caller.cancel()
        assert await asyncio.to_thread(does_rival_get_in, store, is_control) == is_control
    finally:
        parts.may_end.set()

    with pytest.raises(ConnectionError if parts.fails else asyncio.CancelledError):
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
        load_all = load_all_from(
            WITH_THREADS, store, parts.load, ThreadPoolExecutor=lambda: contextlib.nullcontext(shared)
        )
        asyncio.run(play(store, parts, asyncio.to_thread(load_all), is_control=True))


def test_control_with_the_lock_outside_the_thread_lets_a_rival_in(store):
    parts = Parts(fails=False)

    async def load_all():
        async with store.lock("orders"):
            await asyncio.to_thread(parts.load, "slow")

    asyncio.run(play(store, parts, load_all(), is_control=True))


class SlowStorage:
    """A server that receives the slow part's whole upload, but applies it only when the test allows."""

    def __init__(self):
        self.is_sent, self.may_arrive, self.has_arrived = asyncio.Event(), asyncio.Event(), asyncio.Event()
        self.writes = []

    async def serve(self, reader, writer):
        with contextlib.closing(writer):
            body = await reader.read()
            self.is_sent.set()
            await self.may_arrive.wait()
            self.writes.append(body)
            self.has_arrived.set()


async def upload(server, body):
    reader, writer = await asyncio.open_connection(*server.sockets[0].getsockname())
    with contextlib.closing(writer):
        writer.write(body)
        writer.write_eof()
        await reader.read()


async def writes_after_late_upload(store, code, fails, is_control):
    """While an upload is in flight, the other part fails or the caller gives up. A rival writes as soon as it can."""
    storage = SlowStorage()
    server = await asyncio.start_server(storage.serve, "127.0.0.1", 0)

    async def load(table):
        if table == "slow":
            await upload(server, b"first")
        elif fails:
            await storage.is_sent.wait()
            raise ConnectionError

    async def write_as_rival():
        async with store.lock("orders", timeout=PATIENCE):
            storage.writes.append(b"second")

    async with asyncio.timeout(PATIENCE), server:
        caller = asyncio.create_task(load_all_from(code, store, load)())
        await storage.is_sent.wait()
        if not fails:
            caller.cancel()
        rival = asyncio.create_task(write_as_rival())
        await asyncio.wait([rival], timeout=None if is_control else 0.5)

        storage.may_arrive.set()
        await storage.has_arrived.wait()
        await rival
        with pytest.raises((ConnectionError, ExceptionGroup) if fails else asyncio.CancelledError):
            await caller
    return storage.writes


@pytest.mark.parametrize("fails", [True, False], ids=["a part fails", "the caller gives up"])
def test_late_upload_of_a_task_arrives_under_the_lock(store, fails):
    assert asyncio.run(writes_after_late_upload(store, WITH_TASKS, fails, is_control=False)) == [b"first", b"second"]


TASK_GROUP = "async with asyncio.TaskGroup() as group: results = [group.create_task(load(table)) for table in tables]"


@pytest.mark.parametrize(
    ("fails", "precaution", "replacement"),
    [
        pytest.param(True, ", return_exceptions=True", "", id="plain gather"),
        pytest.param(True, "results = .*", TASK_GROUP, id="task group"),
        pytest.param(False, r"asyncio\.shield", "", id="no shield"),
        pytest.param(
            False, r"(?s)(asyncio\.gather.*?True\))(.*)asyncio\.shield", r"asyncio.shield(\1)\2", id="shield inside"
        ),
    ],
)
def test_control_lets_a_late_upload_overwrite_the_next_holder(store, fails, precaution, replacement):
    code = re.sub(precaution, replacement, WITH_TASKS)

    assert asyncio.run(writes_after_late_upload(store, code, fails, is_control=True)) == [b"second", b"first"]

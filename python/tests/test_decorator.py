"""A lock used as a decorator."""

import asyncio
import collections
import concurrent.futures
import contextlib
import inspect
import subprocess
import sys
import threading
import typing

import pytest

import leaselock
from conftest import FAST_RENEWAL, PATIENCE


def test_decorated_function_runs_under_its_lock(store):
    lock, seen = store.lock("x", timeout=PATIENCE), []

    @lock
    def nightly(day: str, parts=1) -> int:
        """Loads a day."""
        seen.append((day, parts, lock.is_held))
        return 7

    assert [nightly("monday"), nightly(day="friday", parts=2)] == [7, 7]
    assert seen == [("monday", 1, True), ("friday", 2, True)]
    assert not lock.locked() and nightly.__doc__ == "Loads a day."
    assert list(inspect.signature(nightly).parameters) == ["day", "parts"]


def keyword(day, *, guard: leaselock.Guard, **more):
    return day, more, guard.token


def first(guard, day, **more):
    return day, more, guard.token


def last(day, guard=None, **more):
    return day, more, guard.token


@pytest.mark.parametrize("work", [keyword, first, last])
def test_function_gets_its_guard_and_hides_the_argument(store, work):
    """Airflow, Prefect and Dagster read the signature and pass every argument they find, so `guard` must be hidden."""
    lock = store.lock("x", timeout=PATIENCE)
    decorated = lock(work)
    assert list(inspect.signature(decorated).parameters) == ["day", "more"]
    assert typing.get_type_hints(decorated) == {}
    day, more, token = decorated("monday", part=3)
    assert (day, more) == ("monday", {"part": 3}) and token > 0
    assert decorated(day="monday")[2] > token
    with pytest.raises(TypeError):
        decorated()


def test_decorated_coroutine_function_is_cancelled_on_loss(store):
    lock = store.lock("x", renew_every=FAST_RENEWAL, timeout=PATIENCE)

    @lock
    async def work(seconds, *, guard):
        if seconds:
            await store.lock("x").break_lease_async(expect=guard.token)
        await asyncio.sleep(seconds)
        return guard.is_held

    assert inspect.iscoroutinefunction(work)
    assert asyncio.run(work(0)) is True
    with pytest.raises(leaselock.Lost):
        asyncio.run(work(PATIENCE))


def test_generators_are_refused(store):
    for work in [generate, generate_async]:
        with pytest.raises(TypeError, match="with block"):
            store.lock("x")(work)


def generate():
    yield 1


async def generate_async():
    yield 1


def begun(generator):
    next(generator)
    return generator


@pytest.fixture
def unfinished():
    """Objects whose work would run after the lock is released."""
    may_end = threading.Event()
    thread = threading.Thread(target=may_end.wait)
    thread.start()
    with subprocess.Popen([sys.executable, "-c", "import sys; sys.stdin.read()"], stdin=subprocess.PIPE) as process:
        lazy = [generate(), begun(generate()), generate_async(), map(print, [1]), filter(print, [1])]
        yield [concurrent.futures.Future(), thread, process, *lazy]
    may_end.set()


def return_under_lock(store, result, is_async):
    async def work():
        return result

    return asyncio.run(store.lock("x")(work)()) if is_async else store.lock("x")(lambda: result)()


@pytest.mark.parametrize("is_async", [False, True])
def test_result_that_would_run_after_the_release_is_refused(store, unfinished, is_async):
    for part in unfinished:
        for result in [part, [1, part], {"parts": (part,)}]:
            with pytest.raises(TypeError, match="would run after the lease.* with block"):
                return_under_lock(store, result, is_async)
    with store.lock("x") as guard:
        assert guard.previous["ended"] == "failed"


def by_number(rows):
    return dict(enumerate(rows))


def in_batches(rows):
    return [rows[start : start + 200] for start in range(0, len(rows), 200)]


@pytest.mark.parametrize("collect", [list, tuple, collections.deque, dict.fromkeys, by_number])
@pytest.mark.parametrize("position", [0, 99, -100, -1])
def test_both_ends_of_a_large_result_are_examined(store, collect, position):
    rows = [(number,) for number in range(10_000)]
    rows[position] = (concurrent.futures.Future(),)

    with pytest.raises(TypeError, match="returned a Future"):
        return_under_lock(store, collect(rows), is_async=False)


@pytest.mark.parametrize("collect", [list, set, by_number, in_batches])
def test_lock_examines_few_rows_of_a_large_result(store, collect):
    examined = []

    class Row(tuple):
        def __iter__(self):
            examined.append(self)
            return super().__iter__()

    return_under_lock(store, [Row(), collect([Row([number]) for number in range(100_000)])], is_async=False)
    assert 0 < len(examined) < 1000


def test_once_finds_a_failed_future_in_the_middle_of_a_large_result(store):
    failed = concurrent.futures.Future()
    failed.set_exception(OSError())

    with pytest.raises(TypeError, match="does not count as done"):
        store.once("x").run(lambda: [*range(10_000), failed, *range(10_000)])


def test_task_is_refused_as_a_result_until_it_has_ended(store):
    async def main():
        may_end = asyncio.Event()
        task = asyncio.ensure_future(may_end.wait())

        @store.lock("x")
        async def work():
            return task

        with pytest.raises(TypeError, match="returned a Task"):
            await work()
        may_end.set()
        await task
        assert await work() is task

    asyncio.run(main())


@pytest.mark.parametrize("is_async", [False, True])
def test_rows_and_futures_that_have_ended_are_results(store, is_async):
    failed = concurrent.futures.Future()
    failed.set_exception(OSError())

    for part in [zip("ab", "cd", strict=True), enumerate("ab"), (row for row in "ab"), iter("ab"), failed]:
        for result in [part, [part]]:
            assert return_under_lock(store, result, is_async) is result


@pytest.mark.parametrize("tool", ["lock", "once"])
@pytest.mark.parametrize(
    "helper", [contextlib.contextmanager(generate), contextlib.asynccontextmanager(generate_async)]
)
def test_function_below_contextmanager_is_refused(store, tool, helper):
    with pytest.raises(TypeError, match="generator wrapped by contextmanager.* with block"):
        getattr(store, tool)("x")(helper)()
    assert store.once("x", timeout=PATIENCE).run(lambda: "not done before") == "not done before"


def test_names_of_every_kind_of_lock_are_filled_in(store):
    quorum = leaselock.Quorum([leaselock.open("memory:///") for _ in range(3)])
    for lock, expected in [
        (store.lock("users/{user}"), {"users/ana"}),
        (store.write_lock("tables/{user}/{part}"), {"tables/ana/1"}),
        (store.semaphore("api/{user}", 2), {"api/ana"}),
        (store.lock_all(["a/{user}", "b"]), {"a/ana", "b"}),
        (store.election("leader/{user}"), {"leader/ana"}),
        (quorum.lock("users/{user}"), {"users/ana"}),
    ]:
        assert lock(lambda user, part=1, *, guard: set(guard.tokens))("ana") == expected


def test_users_of_a_filled_in_lock_exclude_only_themselves(store):
    @store.lock("users/{user}", timeout=0)
    async def visit(user, *others):
        return [user, *(await visit(*others) if others else [])]

    assert asyncio.run(visit("ana", "bo")) == ["ana", "bo"]
    with pytest.raises(leaselock.Timeout):
        asyncio.run(visit("ana", "ana"))
    with pytest.raises(leaselock.InvalidName, match="is None"):
        asyncio.run(visit(None))
    with pytest.raises(ValueError, match="usr"):
        store.lock("users/{usr}")(lambda user: None)


def test_coroutine_behind_a_plain_wrapper_does_not_run_without_the_lock(store):
    async def work():
        raise AssertionError("it runs without the lock")

    with pytest.raises(TypeError, match="would run after the lease"):
        store.lock("x")(lambda: work())()

"""Code that tries to acquire a name it already holds gets an error if it would wait forever."""

import asyncio
import contextlib
import gc
import subprocess
import sys
import threading
import weakref
from concurrent.futures import Future

import pytest

import leaselock
from conftest import PATIENCE, unix_only

NAME = "job/x"


def enter(context, work=lambda: None):
    with context:
        work()


async def enter_async(context, work):
    async with context:
        await work()


def in_generator(store, work):
    with store.lock(NAME):
        yield work()


def beneath_many_locks(store, work):
    with store.lock(NAME), contextlib.ExitStack() as stack:
        for number in range(50):
            stack.enter_context(store.lock(f"other/{number}"))
        work()


def as_run(store, work):
    with store.once(NAME).start() as run:
        work()
        run.abandon()


FORMS = {
    "with lock": lambda store, work: enter(store.lock(NAME), work),
    "with guard": lambda store, work: enter(store.lock(NAME).acquire(), work),
    "decorator": lambda store, work: store.lock(NAME)(work)(),
    "several": lambda store, work: enter(store.lock_all(["a", NAME]), work),
    "election": lambda store, work: enter(store.election(NAME), work),
    "generator": lambda store, work: list(in_generator(store, work)),
    "many locks": beneath_many_locks,
    "once": lambda store, work: store.once(NAME).run(work),
    "with run": as_run,
    "each": lambda store, work: store.each("job").run(["x"], lambda _: work()),
}

ASYNC_FORMS = {
    "with lock": lambda store, work: enter_async(store.lock(NAME), work),
    "decorator": lambda store, work: store.lock(NAME)(work)(),
    "lead": lambda store, work: store.election(NAME).lead_async(lambda _: work()),
    "lead until": lambda store, work: store.election(NAME).lead_async(lambda _: work(), stop=asyncio.Event()),
    "once": lambda store, work: store.once(NAME).run_async(work),
    "each": lambda store, work: store.each("job").run_async(["x"], lambda _: work()),
}


def within_patience(work):
    """Runs `work` in a thread with a timeout, so that an endless wait fails the test."""
    ended = Future()

    def run():
        try:
            ended.set_result(work())
        except BaseException as error:
            ended.set_exception(error)

    threading.Thread(target=run, daemon=True).start()
    return ended.result(PATIENCE)


def refusal():
    return pytest.raises(leaselock.Deadlock, match="remove one of the two|another prefix")


@pytest.mark.parametrize("outer", FORMS)
def test_name_is_refused_within_the_code_that_holds_it(store, outer):
    refused = []

    def work():
        for name, inner in FORMS.items():
            with refusal():
                inner(store, lambda: None)
            refused.append(name)

    within_patience(lambda: FORMS[outer](store, work))
    assert refused == list(FORMS)


@pytest.mark.parametrize("outer", ASYNC_FORMS)
def test_name_is_refused_within_the_coroutine_that_holds_it(store, outer):
    refused = []

    async def nothing():
        pass

    async def work():
        for name, inner in ASYNC_FORMS.items():
            with refusal():
                await inner(store, nothing)
            refused.append(name)
        with refusal():
            store.lock(NAME).acquire()

    async def main():
        await ASYNC_FORMS[outer](store, work)

    within_patience(lambda: asyncio.run(main()))
    assert refused == list(ASYNC_FORMS)


@unix_only
def test_store_that_was_opened_again_has_the_same_names(store, tmp_path):
    def work():
        with store.lock(NAME):
            enter(leaselock.open("memory:///").lock(NAME))
            with refusal():
                asyncio.run(leaselock.open(f"file://{tmp_path}/locks").lock(NAME).acquire_async())

    within_patience(work)


@unix_only
def test_batch_under_the_command_is_refused_the_name_of_the_command(shared_url, command):
    program = "import leaselock, sys; leaselock.open(sys.argv[1]).each('job').run(['x'], print)"
    job = [command, "run", "--store", shared_url, NAME, "--", sys.executable, "-c", program, shared_url]
    ended = subprocess.run(job, capture_output=True, text=True, timeout=PATIENCE)
    assert ended.returncode == 1 and "Deadlock" in ended.stderr


def test_read_write_lock_is_refused_within_itself_in_every_mode(store):
    modes = [store.read_lock(NAME), store.write_lock(NAME)]

    def work():
        for outer in modes:
            for inner in modes:
                with outer, refusal():
                    enter(inner)
        with store.read_lock(NAME):
            enter(store.read_lock(NAME, timeout=PATIENCE))

    within_patience(work)


def test_reader_is_refused_within_an_async_reader(store):
    @store.read_lock(NAME)
    async def total():
        pass

    @store.read_lock(NAME)
    async def report():
        with refusal():
            await total()

    asyncio.run(asyncio.wait_for(report(), PATIENCE))


def test_permits_are_refused_if_they_exceed_the_limit_with_those_of_the_caller(store):
    one, two = store.semaphore(NAME, 3), store.semaphore(NAME, 3, permits=2)

    def work():
        with one, one:
            enter(one)
            with refusal():
                enter(two)
        one.resize(1)
        with one, refusal():
            enter(one)

    within_patience(work)


def test_block_of_a_quorum_is_refused_a_member_that_the_quorum_does_not_hold_yet():
    stores = [leaselock.open("memory:///") for _ in range(3)]
    rival = stores[2].lock(NAME).acquire()
    with leaselock.Quorum(stores).lock(NAME), pytest.raises(leaselock.Deadlock):
        stores[2].lock(NAME).acquire()
    rival.release()


def test_call_that_can_end_keeps_its_answer(store):
    with store.lock(NAME), store.once("key").start() as run:
        assert store.lock(NAME).try_acquire() is None
        with pytest.raises(leaselock.Timeout):
            store.lock(NAME).acquire(timeout=0.01)
        with pytest.raises(leaselock.Timeout):
            store.once("key", timeout=0).run(print)
        run.abandon()

    with store.semaphore("permits", 2), store.semaphore("permits", 2):
        pass
    with store.lock("released") as guard:
        guard.release()
        enter(store.lock("released"))


def test_task_that_the_block_has_spawned_may_wait(store):
    async def main():
        async with store.lock(NAME):
            task = asyncio.ensure_future(store.lock(NAME).acquire_async())
            await asyncio.wait({task}, timeout=0.1)
        await (await task).release_async()

    asyncio.run(main())


@pytest.mark.parametrize("is_async", [False, True])
def test_chain_of_tasks_does_not_keep_its_finished_runs_alive(is_async):
    once = leaselock.open("memory:///").once("pages/{page}")
    runs, tasks = weakref.WeakSet(), []

    def load(guard, page):
        runs.add(guard)
        tasks.append(asyncio.create_task(go_on(page + 1, previous=tasks[-1])))

    async def load_async(guard, page):
        load(guard, page)

    async def go_on(page, previous=None):
        if previous is not None:
            await previous
        if page == 200:
            gc.collect()
            assert 0 < len(runs) < 10
        elif is_async:
            await once(load_async)(page)
        else:
            once(load)(page)

    async def main():
        tasks.append(asyncio.create_task(go_on(0)))
        while tasks:
            await tasks[0]
            del tasks[0]

    asyncio.run(main())

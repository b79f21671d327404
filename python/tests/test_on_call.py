"""`check`, `history` and `waits`. The rules are the library's, but only the package knows what a thread or task holds."""

import asyncio
import contextlib
import os
import subprocess
import sys
import threading
from datetime import timedelta

import pytest

import leaselock
from conftest import PATIENCE, eventually, unix_only


def test_check_is_false_until_the_job_has_succeeded(store):
    assert not store.check("job", succeeded_within=timedelta(hours=26))
    with pytest.raises(KeyError), store.lock("job"):
        raise KeyError
    verdict = store.check("job", succeeded_within=3600)
    assert not verdict and verdict["last_failure"]["ended"] == "failed"

    store.once("job").run(lambda: 7)
    assert asyncio.run(store.check_async("job", succeeded_within=3600))["kind"] == "once"


def test_lock_on_the_name_of_a_key_holds_its_work_back_and_is_no_success(store):
    pause = store.lock("job").acquire()
    with pytest.raises(leaselock.Timeout):
        store.once("job", timeout=0).run(lambda: 1)
    pause.release()

    with pytest.raises(ZeroDivisionError):
        store.once("job").run(lambda: 1 / 0)
    store.lock("job").acquire().release()
    assert not store.check("job", succeeded_within=3600)

    assert store.once("job", max_attempts=2).run(lambda: 2) == 2
    pause = store.lock("job").acquire()
    assert store.once("job").run(lambda: 3) == 2
    pause.release()


def test_holder_is_named_after_its_user_and_program(tmp_path):
    program = tmp_path / "report.py"
    program.write_text(
        "import leaselock\n"
        "lock = leaselock.open('memory:///').lock('x')\n"
        "with lock:\n"
        "    print(lock.inspect()['holders'][0]['owner']['label'])\n"
    )
    printed = subprocess.check_output([sys.executable, program], env={**os.environ, "USER": "ana"}, text=True)
    assert printed == "ana:report.py\n"


def test_history_has_locks_and_keys(store):
    with pytest.raises(KeyError), store.lock("etl/a"):
        raise KeyError
    store.once("etl/b").run(lambda: 7)
    with store.lock("etl/c"), store.lock("other"):
        history = store.history("etl/", since=timedelta(hours=12))

    assert [(it["name"], it["hold"]["ended"]) for it in history["ended"]] == [("etl/a", "failed"), ("etl/b", "finished")]
    [current] = history["current"]
    assert current["name"] == "etl/c"
    assert len(asyncio.run(store.history_async())["ended"]) == 4


def deadlocks(store):
    return {
        " ".join(f"{wait['holds']}>{wait['waits_for']}" for wait in deadlock["waits"]): deadlock["certain"]
        for deadlock in store.waits()["deadlocks"]
    }


@pytest.mark.filterwarnings("ignore:this thread waits for")
def test_deadlocks_of_threads_and_tasks_are_named_and_other_waits_are_not(store):
    everybody_holds = threading.Barrier(9, timeout=PATIENCE)

    def blocks(outer, inner):
        with store.lock(outer):
            everybody_holds.wait()
            store.lock(inner).acquire()

    def calls(outer, inner):
        with contextlib.ExitStack() as stack:
            stack.callback(store.lock(outer).acquire().release)
            everybody_holds.wait()
            store.lock(inner).acquire()

    def work_of_once():
        store.once("key").run(lambda: (everybody_holds.wait(), store.lock("e").acquire()))

    def waits_for_once():
        with store.lock("e"):
            everybody_holds.wait()
            store.once("key").run(lambda: None)

    async def task(outer, inner, others_hold):
        async with store.lock(outer):
            await others_hold.wait()
            await store.lock(inner).acquire_async()

    async def tasks():
        others_hold = asyncio.Event()
        # The last one waits for a task of its own thread, but nobody waits for it.
        started = [asyncio.ensure_future(task(*names, others_hold)) for names in ("fg", "gf", "hf")]
        while not all(store.lock(name).locked() for name in "fgh"):
            await asyncio.sleep(0.01)
        everybody_holds.wait()
        others_hold.set()
        await asyncio.gather(*started, return_exceptions=True)

    def gives_permits_to_workers():
        with store.lock("dispatcher"):
            pool = store.semaphore("pool", 1)
            pool.acquire()
            everybody_holds.wait()
            pool.acquire()

    def until_shutdown(work, *arguments):
        with contextlib.suppress(leaselock.LeaselockError):
            work(*arguments)

    works = [(blocks, *"ab"), (blocks, *"ba"), (calls, *"cd"), (calls, *"dc"), (work_of_once,), (waits_for_once,)]
    works += [(lambda: asyncio.run(tasks()),), (gives_permits_to_workers,)]
    threads = [threading.Thread(target=until_shutdown, args=work, daemon=True) for work in works]
    for thread in threads:
        thread.start()
    try:
        everybody_holds.wait()
        eventually("all wait", lambda: sum(len(lock["waiters"]) for lock in store.waits()["locks"]) == 10)
        assert deadlocks(store) == {"a>b b>a": True, "c>d d>c": False, "e>key key>e": True, "f>g g>f": True}
    finally:
        store.shutdown()
        for thread in threads:
            thread.join(PATIENCE)


@unix_only
def test_program_under_the_command_holds_its_lock(shared_url, command):
    store = leaselock.open(shared_url)
    program = "import leaselock, sys; leaselock.open(sys.argv[1]).lock('inner').acquire().release()"
    with store.lock("inner"):
        job = subprocess.Popen([command, "run", "--store", shared_url, "outer", "--", sys.executable, "-c", program, shared_url])
        eventually("it waits", lambda: any(it["holds"] for lock in store.waits()["locks"] for it in lock["waiters"]))
        assert store.waits("inner")["locks"][0]["waiters"][0]["holds"][0]["name"] == "outer"
    assert job.wait(PATIENCE) == 0

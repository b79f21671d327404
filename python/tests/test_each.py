"""`Store.each`: workers that share a list of items. tests/it/primitives/each/ tests how the items are divided."""

import asyncio
import datetime
import pickle
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import PurePosixPath

import pytest

import leaselock
from conftest import PATIENCE, eventually, unix_only

FILES = [f"in/{number}.csv" for number in range(40)]


@pytest.fixture(params=["blocking", "asyncio"])
def run(request):
    """A function that calls `run` or `run_async`, given a plain function as the work."""
    if request.param == "blocking":
        return lambda each, items, work: each.run(items, work)

    def run_async(each, items, work):
        async def working(item):
            return work(item)

        return asyncio.run(each.run_async(items, working))

    return run_async


def test_workers_run_each_item_once(url):
    ran = []
    with ThreadPoolExecutor(3) as pool:
        reports = list(pool.map(lambda _: leaselock.open(url).each("job").run(FILES, ran.append), range(3)))

    assert sorted(ran) == sorted(FILES)
    assert [(report["total"], report["done"], report["failures"]) for report in reports] == [(40, 40, [])] * 3
    assert leaselock.open(url).each("job").run(iter(FILES), ran.append)["ran_here"] == 0


def test_coroutines_of_one_process_share_the_list(store):
    ran, running = [], set()

    async def main():
        all_running = asyncio.Event()

        async def work(item):
            running.add(item)
            if len(running) == 4:
                all_running.set()
            await asyncio.wait_for(all_running.wait(), PATIENCE)
            ran.append(item)

        return await asyncio.gather(*[store.each("job").run_async(FILES, work) for _ in range(4)])

    assert sum(report["ran_here"] for report in asyncio.run(main())) == 40
    assert sorted(ran) == sorted(FILES)


def test_failures_are_named_after_the_other_items_have_run(store, run):
    ran = []

    def work(item):
        ran.append(item)
        return 1 / item

    with pytest.raises(leaselock.ItemsFailed, match=r"(?s)1 of 3 items of 'job'.*'0': ZeroDivisionError") as raised:
        run(store.each("job", max_attempts=2), [0, 1, 2], work)

    assert ran == [0, 1, 2, 0]
    assert isinstance(raised.value.__cause__, ZeroDivisionError)
    failure = {"item": 0, "key": "job/0", "attempts": 2, "reason": "ZeroDivisionError"}
    report = {"total": 3, "done": 2, "ran_here": 2, "failures": [failure], "open": 0}
    assert pickle.loads(pickle.dumps(raised.value)).report == report

    with pytest.raises(leaselock.ItemsFailed):
        run(store.each("job", max_attempts=2), [0, 1, 2], ran.append)
    store.once(failure["key"]).forget(force=True)
    assert run(store.each("job", max_attempts=2), [0, 1, 2], ran.append)["ran_here"] == 1


def test_without_a_limit_each_call_tries_once(store, run):
    for attempts in (1, 2):
        with pytest.raises(leaselock.ItemsFailed) as raised:
            run(store.each("job"), ["x"], int)
        assert raised.value.report["failures"][0]["attempts"] == attempts


def test_work_learns_its_attempt(store):
    seen = []

    def work(item, guard):
        seen.append((guard.key, guard.attempt, guard.previous and guard.previous["reason"]))
        if guard.attempt == 1:
            raise KeyError

    store.each("job", max_attempts=2).run(["a b"], work)
    assert seen == [("job/a=20b", 1, None), ("job/a=20b", 2, "KeyError")]


def test_items_keep_their_types_and_results_are_dropped(store, run):
    items = [PurePosixPath("in/a"), 7, datetime.date(2026, 12, 29), "None"]
    ran = []
    report = run(store.each("job"), [*items, "7", "in/a"], lambda item: ran.append(item) or object())
    assert ran == items and report["total"] == 4
    assert store.once("job/7").start()["result"] is None


def test_bad_input_is_refused_before_any_work(store, run):
    ran = []
    for bad in ["", None, 1.5, {"id": 1}, "\udcff"]:
        with pytest.raises(leaselock.InvalidName, match="item 2"):
            run(store.each("job"), ["a", bad], ran.append)
    with pytest.raises(TypeError, match="not a string"):
        run(store.each("job"), "abc", ran.append)
    for prefix in ["import/None", "import/{day}", ""]:
        with pytest.raises(leaselock.InvalidName):
            run(store.each(prefix), ["a"], ran.append)
    with pytest.raises(TypeError, match="timeout"):
        store.each("job", timeout=1)
    assert ran == []


def test_work_that_cannot_be_called_uses_up_no_attempts(store):
    async def coroutine(item):
        pass

    def generator(item):
        yield

    for work in [None, coroutine, generator, lambda: None, lambda item, other: None]:
        with pytest.raises(TypeError):
            store.each("job").run(["a"], work)
    assert list(store.list_once()) == []


def test_unfinished_work_is_a_failure(store, run):
    with pytest.raises(leaselock.ItemsFailed, match="TypeError"):
        run(store.each("job"), ["a"], lambda item: map(print, [item]))


def test_interruption_ends_the_call_and_frees_the_item(store):
    def work(item):
        if item == "b":
            raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        store.each("job").run(["a", "b", "c"], work)
    assert store.once("job/b").inspect()["history"][-1]["ended"] == "interrupted"

    ran = []
    store.each("job").run(["a", "b", "c"], ran.append)
    assert ran == ["b", "c"]


def test_cancellation_ends_the_call_and_frees_the_item(store):
    async def main():
        has_begun = asyncio.Event()

        async def work(item):
            has_begun.set()
            await asyncio.sleep(3600)

        worker = asyncio.ensure_future(store.each("job").run_async(["a", "b"], work))
        await has_begun.wait()
        worker.cancel()
        with pytest.raises(asyncio.CancelledError):
            await worker

    asyncio.run(main())
    assert store.once("job/a").inspect()["history"][-1]["ended"] == "interrupted"
    assert store.once("job/b").inspect()["state"] == "absent"


def test_item_of_a_killed_worker_is_taken_over(shared_url):
    program = (
        f"import leaselock, os; leaselock.open({shared_url!r}).each('job', ttl=5).run(['a'], lambda _: os._exit(9))"
    )
    assert subprocess.run([sys.executable, "-c", program], timeout=PATIENCE).returncode == 9

    ended = []
    leaselock.open(shared_url).each("job").run(["a"], lambda item, guard: ended.append(guard.previous["ended"]))
    assert ended == ["expired"]


def test_each_can_be_pickled(shared_url):
    each = pickle.loads(pickle.dumps(leaselock.open(shared_url).each("job", max_attempts=2)))
    with pytest.raises(leaselock.ItemsFailed, match="attempts: 2"):
        each.run(["x"], int)


def test_batch_within_the_work_of_its_own_item_is_a_deadlock(store):
    def work(item):
        assert store.each("other").run([item], print)["done"] == 1
        with pytest.raises(leaselock.Deadlock, match="another prefix"):
            store.each("job").run([item], print)

    async def work_async(item):
        with pytest.raises(leaselock.Deadlock, match="another prefix"):
            await store.each("job").run_async([item], work_async)

    assert store.each("job").run(["a"], work)["done"] == 1
    assert asyncio.run(store.each("job").run_async(["b"], work_async))["done"] == 1


def test_concurrency_sets_how_many_threads_work(store):
    all_running, threads = threading.Barrier(4), set()

    def work(item):
        threads.add(threading.get_ident())
        all_running.wait(PATIENCE)

    assert store.each("job").run(range(4), work, concurrency=4)["ran_here"] == 4
    assert len(threads) == 4
    for bad, error in [(0, leaselock.InvalidOptions), (True, TypeError), (2.0, TypeError)]:
        with pytest.raises(error, match="concurrency"):
            store.each("job").run(FILES, print, concurrency=bad)


def test_concurrency_sets_how_many_tasks_work(store):
    running, most = set(), []

    async def main():
        all_running = asyncio.Event()

        async def work(item):
            running.add(item)
            most.append(len(running))
            if len(running) == 4:
                all_running.set()
            await asyncio.wait_for(all_running.wait(), PATIENCE)
            running.remove(item)

        return await store.each("job").run_async(FILES, work, concurrency=4)

    assert asyncio.run(main())["ran_here"] == 40 and max(most) == 4


def test_exit_of_one_thread_ends_the_call_after_the_other_items(store):
    both_running, ended = threading.Barrier(2), []

    def work(item):
        both_running.wait(PATIENCE)
        if item == 0:
            raise SystemExit
        eventually("the other item has ended", lambda: store.once("job/0").inspect()["state"] == "failed")
        ended.append(item)
        both_running.abort()  # Any further item would wait at the barrier in vain.

    with pytest.raises(SystemExit):
        store.each("job").run(range(2), work, concurrency=2)
    assert ended == [1] and store.once("job/1").inspect()["state"] == "done"


class Shutdown(SystemExit):
    """Stands in for the exception that a framework raises to stop its worker."""


#: Ways to run the batch "job", with a plain function as the work.
CALLS = {
    "run": "each.run(items, work)",
    "threads": "each.run(items, work, concurrency=2)",
    "run_async": "asyncio.run(each.run_async(items, in_task))",
    "tasks": "asyncio.run(each.run_async(items, in_task, concurrency=2))",
    "under a lock": "asyncio.run(each.run_async(items, store.lock('l')(in_task)))",
    "under a key": "asyncio.run(each.run_async(items, lambda item: store.once('k').run_async(in_task, item)))",
    "to_thread": "asyncio.run(each.run_async(items, lambda item: asyncio.to_thread(work, item)))",
    "executor": "asyncio.run(each.run_async(items, lambda item: ThreadPoolExecutor().submit(work, item)))",
}


#: A forked child must not clean up the event loop, whose file descriptors it shares with its parent.
WITHOUT_CLEANUP = """
loop = asyncio.new_event_loop()
try:
    loop.run_until_complete(each.run_async(items, in_task))
except SystemExit as end:
    os._exit(1 if end.code else 0)
"""


def run_program(url, work, call):
    program = f"""
import asyncio, os, sys, leaselock
from concurrent.futures import ThreadPoolExecutor
store = leaselock.open(sys.argv[1])
each, items = store.each("job"), ["a", "b", "c"]

def work(item):
    {work}

async def in_task(item):
    work(item)

{call}
"""
    return subprocess.run([sys.executable, "-c", program, url], capture_output=True, text=True, timeout=PATIENCE)


@pytest.mark.parametrize("call", CALLS)
def test_exit_with_0_in_the_work_is_no_success_of_the_program(shared_url, call):
    ended = run_program(shared_url, "sys.exit(0)", CALLS[call])
    assert ended.returncode == 1
    assert ('the work of "k"' if call == "under a key" else "the batch 'job'") in ended.stderr
    assert leaselock.open(shared_url).each("job").inspect()["succeeded"] == 0


@pytest.mark.parametrize("code", [None, 0, False, 256, 3, "no such file"])
def test_exit_keeps_its_class_and_a_code_that_is_a_failure(run, code):
    def work(_):
        raise Shutdown(code)

    with pytest.raises(Shutdown) as raised:
        run(leaselock.open("memory:///").each("job"), ["a"], work)
    if code in (3, "no such file"):
        assert raised.value.code == code
    else:
        assert "before it was complete" in raised.value.code


@unix_only
@pytest.mark.parametrize("call", [CALLS["run"], WITHOUT_CLEANUP], ids=["run", "run_async"])
def test_child_that_the_work_has_forked_exits_with_0(tmp_path, call):
    work = "assert os.wait()[1] == 0 if os.fork() else sys.exit(0)"
    ended = run_program(tmp_path.as_uri(), work, call)
    assert ended.returncode == 0, ended.stderr
    assert leaselock.open(tmp_path.as_uri()).each("job").inspect()["succeeded"] == 3


def test_call_halts_at_max_failures(store, run):
    with pytest.raises(leaselock.ItemsFailed, match="max_failures") as raised:
        run(store.each("job", max_failures=2), FILES, int)
    assert raised.value.report["halted"] and [it["item"] for it in raised.value.report["failures"]] == FILES[:2]


def test_long_item_is_shortened_in_messages_but_not_in_the_report(store, run, caplog):
    item = "in/x" * 50
    with pytest.raises(leaselock.ItemsFailed) as raised:
        run(store.each("job"), [item], lambda _: 1 / 0)

    assert raised.value.report["failures"][0]["item"] == item
    for message in str(raised.value), caplog.text:
        assert f"{item[:80]}…" in message and item not in message


def test_batch_can_be_inspected_but_not_forgotten(store):
    each = store.each("job")
    assert each.inspect() is None
    each.run(FILES, str)

    history = store.history("job/", since=3600)
    assert (history["ended"], history["batches"][0]["succeeded"]) == ([], 40)
    with pytest.raises(leaselock.InvalidOptions, match="is a batch"):
        store.status("job")
    with pytest.raises(leaselock.NotHeld, match="is a batch"):
        store.once("job").forget(force=True)
    with pytest.raises(leaselock.InvalidName, match="cannot be forgotten"):
        store.once("job/=batch").forget(force=True)
    batch = each.inspect()
    assert batch == {**batch, "first_list_length": 40, "succeeded": 40, "running": [], "failures": []}


def test_call_that_does_not_wait_says_how_many_items_others_are_running(store):
    each = store.each("job")
    begun, ending = threading.Event(), threading.Event()

    def slow(_item):
        begun.set()
        assert ending.wait(PATIENCE)

    with ThreadPoolExecutor(1) as pool:
        other = pool.submit(each.run, ["slow"], slow)
        assert begun.wait(PATIENCE)
        report = each.run(["1", "slow", "2"], int, concurrency=2, wait=False)
        assert report == {"total": 3, "done": 2, "ran_here": 2, "failures": [], "open": 1}
        with pytest.raises(leaselock.ItemsFailed) as raised:
            each.run(["slow", "no number"], int, wait=False)
        assert raised.value.report["open"] == 1
        ending.set()
        other.result()


def test_work_that_abandons_its_run_is_not_started_without_end(store):
    starts = []

    def work(item, guard):
        starts.append(item)
        if len(starts) < 10:
            guard.abandon()

    with pytest.raises(leaselock.ItemsFailed, match="abandoned"):
        store.each("job", max_attempts=3).run(["a"], work)
    assert len(starts) <= 2


def test_stored_reason_cannot_forge_a_line_of_the_message(store):
    each = store.each("job", max_attempts=1)

    def fail(item):
        raise type("a\nforged ##[error]\u202e", (Exception,), {})

    for _ in range(2):
        with pytest.raises(leaselock.ItemsFailed, match=r"'x': .*a forged ##\\\[error]\ufffd"):
            each.run(["x"], fail)


def test_item_and_prefix_are_no_commands_in_the_log_or_the_error(store, caplog):
    with pytest.raises(leaselock.ItemsFailed) as raised:
        store.each("b ##[error]", max_attempts=1).run(["pr ##[warning]MARK"], lambda item: 1 / 0)

    for text in ("\n".join(caplog.messages), str(raised.value)):
        assert "MARK" in text
        assert "##[" not in text

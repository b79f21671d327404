"""Work that returns or exits without having finished isn't a success."""

import asyncio
import contextlib
import contextvars
import functools
import subprocess
import sys
import threading
from concurrent.futures import Future, ThreadPoolExecutor

import pytest

import leaselock
from conftest import PATIENCE
from leaselock.testing import FakeStore


@pytest.fixture
def fake():
    with FakeStore() as fake:
        yield fake


def job(store):
    return store.once_per("job/a", "3650d", timezone="UTC")


def in_asyncio(work):
    async def working(guard):
        return work(guard)

    return working


#: Each runs `work(guard)` under the key "job/a", with a single attempt.
FORMS = {
    "once": lambda store, work: store.once("job/a")(work)(),
    "once in asyncio": lambda store, work: asyncio.run(store.once("job/a")(in_asyncio(work))()),
    "once_per": lambda store, work: job(store)(work)(),
    "each": lambda store, work: store.each("job", max_attempts=1).run(["a"], lambda _, guard: work(guard)),
}


def is_done(store):
    return store.once("job/a").inspect()["state"] == "done"


def passes_check(guard):
    with contextlib.suppress(leaselock.Lost):
        guard.check()
        return True
    return False


QUESTIONS = {"is_held": lambda guard: guard.is_held, "check": passes_check, "loss": lambda guard: guard.loss is None}


@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize("question", QUESTIONS)
def test_work_that_its_guard_told_to_stop_is_not_done(fake, form, question):
    steps = []

    def work(guard):
        while len(steps) < 10 and QUESTIONS[question](guard):
            steps.append(1)
            if len(steps) == 4:
                fake.lose_lease("job/a")
        return "4 rows"

    with pytest.raises(leaselock.ItemsFailed if form == "each" else leaselock.Lost) as raised:
        FORMS[form](fake.store, work)
    lost = raised.value.__cause__ if form == "each" else raised.value
    assert len(steps) == 4 and (lost.reason, lost.has_result) == ("broken", True)
    assert lost.result == (None if form == "each" else "4 rows")  # A batch discards its items' results.
    assert not is_done(fake.store)


@pytest.mark.parametrize("form", FORMS)
def test_question_by_a_listener_or_the_library_does_not_repeat_a_payment(fake, form):
    answers, has_asked = [], threading.Event()

    def pay(guard):
        guard.on_lost(lambda _: (answers.append(guard.is_held), has_asked.set()))
        assert guard.is_held
        fake.lose_lease("job/a")
        assert has_asked.wait(PATIENCE)
        if form != "once_per":  # A broken job starts no key.
            fake.store.once("mail").run(int)
        with pytest.raises(leaselock.Lost):
            guard.fence()

    FORMS[form](fake.store, pay)
    assert answers == [False] and is_done(fake.store)


@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize("question", QUESTIONS)
@pytest.mark.parametrize("reason", ["broken", "released"])
def test_work_that_an_enclosing_guard_told_to_stop_is_not_done(fake, form, question, reason):
    def work(guard):
        if reason == "broken":
            fake.lose_lease("outer")
        else:
            fake.store.shutdown()
        assert not QUESTIONS[question](outer)

    with pytest.raises(leaselock.Lost) as raised, fake.store.election("outer") as outer:
        FORMS[form](fake.store, work)
    assert raised.value.reason == reason and raised.value.has_result
    assert not is_done(fake.other_process)


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("concurrency", [1, 2])
@pytest.mark.parametrize("ask", [lambda guard: guard.is_held, leaselock.Guard.check], ids=["returns", "raises"])
def test_batch_ends_when_an_enclosing_guard_tells_its_work_to_stop(fake, is_async, concurrency, ask):
    leader, batch, started = fake.store.election("e").acquire(), fake.store.each("job"), []
    fake.lose_lease("e")

    def work(item):
        started.append(item)
        ask(leader)

    async def work_async(item):
        work(item)

    with pytest.raises(leaselock.Lost):
        if is_async:
            asyncio.run(batch.run_async(range(9), work_async, concurrency=concurrency))
        else:
            batch.run(range(9), work, concurrency=concurrency)
    assert 1 <= len(started) <= concurrency
    assert fake.other_process.each("job").run(range(9), int)["ran_here"] == 9


def test_work_that_an_enclosing_lock_object_told_to_stop_is_not_done(fake):
    lock = fake.store.lock("outer")
    with pytest.raises(leaselock.Lost) as raised, lock:
        fake.store.once("job/a").run(lambda: fake.lose_lease("outer") or lock.is_held)
    assert raised.value.result is False
    assert not is_done(fake.store)


def test_work_that_an_enclosing_run_told_to_stop_is_not_done(fake):
    def outer_work(guard):
        fake.lose_lease("outer")
        fake.store.once("job/a").run(lambda: guard.is_held)

    with pytest.raises(leaselock.Lost):
        fake.store.once("outer")(outer_work)()
    assert not is_done(fake.store)


@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize("question", QUESTIONS)
def test_other_questions_about_other_guards_do_not_repeat_a_payment(fake, form, question):
    may_go_on = QUESTIONS[question]
    released, outer = fake.store.lock("released").acquire(), fake.store.lock("outer").acquire()
    fake.lose_lease("released")
    with pytest.raises(leaselock.Lost):
        released.release()

    def pay(guard):
        inner = fake.store.lock("inner").acquire()
        fake.lose_lease("inner")
        fake.lose_lease("outer")
        assert not may_go_on(released) and not may_go_on(inner)
        with ThreadPoolExecutor(1) as monitor:
            assert not monitor.submit(contextvars.copy_context().run, may_go_on, outer).result()

        # The library reads the enclosing guard in each of these calls.
        fake.store.lock("outer").acquire().release()
        for use in [outer.fence, outer.renew, lambda: outer.on_lost(print), outer.__enter__]:
            with pytest.raises(leaselock.Lost):
                use()

    FORMS[form](fake.store, pay)
    assert is_done(fake.store)


@pytest.mark.parametrize("question", QUESTIONS)
def test_shutdown_does_not_tell_work_to_stop_through_its_own_guard(fake, question):
    def pay(guard):
        fake.store.shutdown()
        assert QUESTIONS[question](guard)

    FORMS["once"](fake.store, pay)
    assert is_done(fake.other_process)


def test_question_by_a_task_outside_the_work_does_not_repeat_a_payment(fake):
    async def main():
        outer, has_begun, has_asked = await fake.store.lock("outer").acquire_async(), asyncio.Event(), asyncio.Event()

        async def monitor():
            await has_begun.wait()
            fake.lose_lease("outer")
            assert not outer.is_held
            has_asked.set()

        async def pay():
            has_begun.set()
            await has_asked.wait()

        await asyncio.gather(monitor(), fake.store.once("job/a").run_async(pay))

    asyncio.run(main())
    assert is_done(fake.store)


@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize("function", [job, print, Future().result, functools.partial(job)], ids=type)
def test_work_that_returns_an_uncalled_function_is_not_done(fake, form, function):
    with pytest.raises(leaselock.ItemsFailed if form == "each" else TypeError):
        FORMS[form](fake.store, lambda guard: function)
    assert not is_done(fake.store)


class Model:
    def __call__(self): ...


@pytest.mark.parametrize("form", ["once_per", "each"])
@pytest.mark.parametrize("result", [Model(), Model, {"callback": print}], ids=type)
def test_callable_object_is_a_result(fake, form, result):
    FORMS[form](fake.store, lambda guard: result)
    assert is_done(fake.store)


def run_program(url, call):
    program = f"""
import asyncio, sys, leaselock
store = leaselock.open(sys.argv[1])
once = store.once("job/a")

async def main():
    sys.exit(0)

async def in_block():
    async with await once.start_async():
        sys.exit(0)

{call}
"""
    return subprocess.run([sys.executable, "-c", program, url], capture_output=True, text=True, timeout=PATIENCE)


@pytest.mark.parametrize(
    "call",
    [
        "once.run(sys.exit, 0)",
        "store.once_per('job/a', '3650d', timezone='UTC').run(sys.exit)",
        "asyncio.run(once.run_async(main))",
        "with once.start(): sys.exit(0)",
        "asyncio.run(in_block())",
    ],
)
def test_exit_with_0_in_the_work_fails_the_program(shared_url, call):
    ended = run_program(shared_url, call)
    assert ended.returncode == 1
    assert len(ended.stderr.splitlines()) == 1 and "job/a" in ended.stderr, ended.stderr
    assert not is_done(leaselock.open(shared_url))


@pytest.mark.parametrize(
    ("call", "code"), [("once.run(sys.exit, 3)", 3), ("with once.start() as run: run.finish(1); sys.exit(0)", 0)]
)
def test_exit_code_that_is_true_stays(shared_url, call, code):
    ended = run_program(shared_url, call)
    assert (ended.returncode, ended.stderr) == (code, "")

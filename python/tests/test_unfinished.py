"""Work that returns or exits without having finished isn't a success."""

import asyncio
import contextlib
import functools
import subprocess
import sys
import threading
from concurrent.futures import Future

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


@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize("may_go_on", [lambda guard: guard.is_held, passes_check], ids=["is_held", "check"])
def test_work_that_its_guard_told_to_stop_is_not_done(fake, form, may_go_on):
    steps = []

    def work(guard):
        while len(steps) < 10 and may_go_on(guard):
            steps.append(1)
            if len(steps) == 4:
                fake.lose_lease("job/a")

    with pytest.raises(leaselock.ItemsFailed if form == "each" else leaselock.Lost) as raised:
        FORMS[form](fake.store, work)
    assert len(steps) == 4 and not raised.value.has_result
    assert not is_done(fake.store)


@pytest.mark.parametrize("form", FORMS)
def test_question_by_a_listener_or_the_library_does_not_repeat_a_payment(fake, form):
    answers, has_asked = [], threading.Event()

    def pay(guard):
        guard.on_lost(lambda _: (answers.append(guard.is_held), has_asked.set()))
        assert guard.is_held
        fake.lose_lease("job/a")
        assert has_asked.wait(PATIENCE)
        fake.store.once("mail").run(int)
        with pytest.raises(leaselock.Lost):
            guard.fence()

    FORMS[form](fake.store, pay)
    assert answers == [False] and is_done(fake.store)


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

"""What each ending of the work records, in the order of the manual's table.

`test_unfinished.py` has work that is told to stop or calls `sys.exit`, `test_cleanup.py` has anyio's shields, and
`test_lost_enclosing_lock.py` has work that doesn't start.
"""

import asyncio
import contextlib
import signal
import subprocess
import sys

import pytest

import leaselock
from conftest import PATIENCE
from leaselock.testing import FakeStore
from test_unfinished import FORMS, is_done


@pytest.fixture
def fake():
    with FakeStore() as fake:
        yield fake


@pytest.fixture
def start():
    """Returns a function that starts a process, which runs until the test ends."""
    with contextlib.ExitStack() as stack:
        yield lambda **options: stack.enter_context(subprocess.Popen(["cat"], stdin=subprocess.PIPE, **options))


@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize("fails", [False, True])
@pytest.mark.parametrize("daemons", [0, 1])
def test_work_is_done_unless_it_fails_and_its_daemon_runs_on(fake, start, form, fails, daemons):
    started = []

    def work(guard):
        started.extend(start(start_new_session=True) for _ in range(daemons))
        if fails:
            raise ConnectionError

    with pytest.raises((ConnectionError, leaselock.ItemsFailed)) if fails else contextlib.nullcontext():
        FORMS[form](fake.store, work)

    assert is_done(fake.store) != fails
    assert [daemon.poll() for daemon in started] == [None] * daemons


def test_background_work_counts_only_if_it_is_returned(fake, start):
    once = fake.store.once("job/a")
    with pytest.raises(TypeError):
        once.run(start)
    assert not is_done(fake.store)

    once.run(lambda: start().pid)
    assert is_done(fake.store)


def test_work_that_returns_on_a_loss_raises_its_result_and_runs_again(fake):
    def export(guard):
        fake.lose_lease("job/a")
        if guard.loss:
            return "half"

    once = fake.store.once("job/a")
    with pytest.raises(leaselock.Lost) as raised:
        once(export)()

    assert (raised.value.has_result, raised.value.result) == (True, "half")
    assert once.run(lambda: "all") == "all"


@pytest.mark.parametrize("form", FORMS)
def test_work_that_only_prints_its_lost_guard_is_done(fake, form):
    def work(guard):
        fake.lose_lease("job/a")
        print(guard)

    FORMS[form](fake.store, work)
    assert is_done(fake.store)


def test_work_that_is_unaware_of_a_loss_is_not_recorded_once_overtaken(fake):
    def work():
        fake.lose_lease("job/a")
        fake.other_process.once("job/a").run(lambda: "second")
        return "first"

    with pytest.raises(leaselock.Lost) as raised:
        fake.store.once("job/a").run(work)

    assert (raised.value.result, fake.store.once("job/a").run(int)) == ("first", "second")


@pytest.mark.parametrize("error", [leaselock.Lost, asyncio.CancelledError])
def test_coroutine_that_loses_its_lease_or_is_cancelled_runs_again(fake, error):
    async def main():
        caller = asyncio.current_task()

        async def work():
            fake.lose_lease("job/a") if error is leaselock.Lost else caller.cancel()
            await asyncio.Future()

        await fake.store.once("job/a").run_async(work)

    with pytest.raises(error):
        asyncio.run(main())
    assert fake.store.once("job/a").run(lambda: "again") == "again"


def run_program(url, program):
    setup = "import asyncio, os, signal, sys, leaselock\nstore = leaselock.open(sys.argv.pop())\n"
    return subprocess.run(
        [sys.executable, "-c", setup + program, url], capture_output=True, text=True, timeout=PATIENCE
    )


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGKILL])
def test_work_that_a_signal_ends_runs_again(shared_url, number):
    ended = run_program(shared_url, f"store.once('job/a').run(signal.raise_signal, {number:d})")

    once = leaselock.open(shared_url).once("job/a", timeout=PATIENCE, dead_if=lambda _: True)
    assert (ended.returncode, once.run(lambda: "again")) == (-number, "again")


COMMAND = """
import click, typer

def work(*_):
    print("called")
    {exit}

async def work_async(*_):
    work()

def main():
    {call}

{framework}
"""

FRAMEWORKS = {
    "click": {"framework": "click.command()(main)()", "exit": "click.get_current_context().exit({})"},
    "typer": {"framework": "typer.run(main)", "exit": "raise typer.Exit({})"},
}


def run_command(url, framework, call, code=""):
    return run_program(url, COMMAND.format(call=call, **FRAMEWORKS[framework]).format(code))


@pytest.mark.parametrize("framework", FRAMEWORKS)
@pytest.mark.parametrize(
    "call",
    [
        "store.once('job/a').run(work)",
        "asyncio.run(store.once('job/a').run_async(work_async))",
        "with store.once('job/a').start(): work()",
        "store.each('job').run(['a'], work)",
        "asyncio.run(store.each('job').run_async(['a'], work_async))",
    ],
)
def test_exit_of_a_framework_with_0_is_sys_exit(shared_url, framework, call):
    ended = run_command(shared_url, framework, call)

    assert (ended.returncode, ended.stdout) == (1, "called\n")
    assert len(ended.stderr.splitlines()) == 1 and "job" in ended.stderr, ended.stderr
    key = leaselock.open(shared_url).once("job/a").inspect()
    assert key["state"] != "done" and [run["ended"] for run in key["history"]] == ["interrupted"]


@pytest.mark.parametrize("framework", FRAMEWORKS)
@pytest.mark.parametrize(("call", "code"), [("store.once('job/a').run(work)", 3), ("store.lock('a')(work)()", 0)])
def test_exit_of_a_framework_keeps_a_code_that_is_true(shared_url, framework, call, code):
    ended = run_command(shared_url, framework, call, code)
    assert (ended.returncode, ended.stderr) == (code, "")

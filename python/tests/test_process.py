"""Forks, signals, the GIL and interpreter exit."""

import ctypes
import json
import multiprocessing
import os
import signal
import subprocess
import sys
import textwrap
import threading
import time

import pytest

import leaselock
from conftest import BEYOND_STALL, PATIENCE, SHORT_TTL, eventually, in_a_child, unix_only


def python(code, *arguments, **more):
    """Runs a program in a new interpreter."""
    command = [sys.executable, "-c", textwrap.dedent(code), *arguments]
    return subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE, **more)


def assert_no_crash(done, exit_code=0):
    """Allows other output on standard error, because a busy host can cause warnings, such as for late renewals."""
    signs = [sign for sign in ("Fatal", "FATAL", "panicked", "Traceback", "Exception ignored") if sign in done.stderr]
    assert (done.returncode, signs) == (exit_code, []), done.stderr


def keep_gil(seconds):
    """Sleeps in a C call without releasing the GIL. Unlike CDLL, PyDLL keeps the GIL."""
    if sys.platform == "win32":
        ctypes.PyDLL("kernel32").Sleep(seconds * 1000)
    else:
        ctypes.PyDLL(None).sleep(seconds)


def test_held_gil_does_not_stop_renewal(store):
    with store.lock("x", ttl=SHORT_TTL) as guard:
        keep_gil(SHORT_TTL + 1)
        assert guard.is_held
        guard.check()
    assert store.lock("x").inspect()["history"][-1]["ended"] == "released"


def test_held_gil_does_not_stop_renewal_with_a_waiter_in_asyncio(store):
    """Waking the coroutine needs the GIL, so it must happen on a different thread from renewals."""
    import asyncio

    async def main():
        guard = await store.lock("x", ttl=SHORT_TTL).acquire_async()
        waiting = asyncio.ensure_future(store.lock("x").acquire_async(timeout=0.5))
        await asyncio.sleep(0)
        keep_gil(SHORT_TTL + 1)
        assert guard.is_held
        with pytest.raises(leaselock.Timeout):
            await waiting
        await guard.release_async()

    asyncio.run(main())


@unix_only
def test_forked_child_gets_its_own_store_and_no_guards(store):
    def work():
        assert not guard.is_held and guard.remaining == 0
        for call in [guard.check, guard.release, guard.renew]:
            with pytest.raises(leaselock.Forked):
                call()
        assert store.lock("held").try_acquire() is None
        with store.lock("of the child") as own:
            assert own.is_held

    with store.lock("held") as guard:
        assert in_a_child(work) == 0
        assert guard.is_held
        guard.renew()


@unix_only
def test_forked_child_does_not_release_the_lock_of_its_parent(store):
    def work():
        assert not lock.is_held and lock.locked()
        with pytest.raises(leaselock.Forked):
            lock.release()

    lock = store.lock("x")
    lock.acquire()
    assert in_a_child(work) == 0
    assert lock.release() is True


@unix_only
def test_exception_in_a_forked_child_leaves_the_block(store):
    def work():
        with store.lock("x"):
            if (pid := os.fork()) == 0:
                sys.exit(7)
            sys.exit(os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))

    assert in_a_child(work) == 7


@unix_only
def test_threads_of_a_forked_child_share_its_store(store):
    def work():
        guards, begin = [], threading.Barrier(8)

        def hold(number):
            begin.wait()
            guards.append(store.lock(f"l/{number}", ttl=60).acquire())

        threads = [threading.Thread(target=hold, args=(number,)) for number in range(8)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join(PATIENCE)
        assert len(guards) == 8
        store.shutdown()
        assert not any(guard.is_held for guard in guards)

    for _ in range(3):
        assert in_a_child(work) == 0


def count(url, rounds, name):
    """Increments a number in a file that only the lock protects."""
    count_on(leaselock.open(url), rounds, name)


def count_on(store, rounds, name):
    for _ in range(rounds):
        with store.lock("counter", timeout=PATIENCE):
            with open(name) as file:
                value = int(file.read())
            with open(name, "w") as file:
                file.write(str(value + 1))


STORE = None


def count_in(rounds, name):
    """Like `count`, but uses the parent's store, as a pre-forking server does."""
    count_on(STORE, rounds, name)


@pytest.mark.parametrize("method", [pytest.param("fork", marks=unix_only), "spawn"])
def test_processes_exclude_each_other(tmp_path, shared_url, method):
    global STORE
    name = tmp_path / "count"
    name.write_text("0")
    STORE = leaselock.open(shared_url)
    with STORE.lock("before"):
        pass
    context = multiprocessing.get_context(method)
    target, arguments = (count_in, (5, name)) if method == "fork" else (count, (shared_url, 5, name))
    processes = [context.Process(target=target, args=arguments) for _ in range(4)]
    for process in processes:
        process.start()
    for process in processes:
        process.join(PATIENCE)
        assert process.exitcode == 0
    assert name.read_text() == "20"


@unix_only
def test_ctrl_c_interrupts_a_wait(tmp_path):
    url = f"file://{tmp_path}/locks"
    lock = leaselock.open(url).lock("x")
    holder = lock.acquire()
    code = """
        import sys, leaselock
        try:
            # A fair waiter joins the queue at once, where the test can see it.
            leaselock.open(sys.argv[1]).lock("x", fair=True).acquire()
        except KeyboardInterrupt:
            print("interrupted")
    """
    waiting = subprocess.Popen([sys.executable, "-c", textwrap.dedent(code), url], stdout=subprocess.PIPE, text=True)
    eventually("the waiter is in the queue", lambda: lock.inspect()["waiters"])
    waiting.send_signal(signal.SIGINT)
    output, _ = waiting.communicate(timeout=PATIENCE)
    assert output == "interrupted\n"
    assert holder.is_held


@pytest.mark.parametrize("ending", ["pass", "sys.exit(3)", "raise ValueError"])
def test_exit_of_the_interpreter_releases_the_lock(shared_url, ending):
    code = """
        import sys, leaselock
        store = leaselock.open(sys.argv[1])
        guard = store.lock("x", ttl=60).acquire()
        exec(sys.argv[2])
    """
    python(code, shared_url, ending)
    assert leaselock.open(shared_url).lock("x").inspect()["state"] == "free"


@pytest.mark.parametrize("register", ["atexit.register(work)", "weakref.finalize(sys, work)"])
def test_exit_handlers_work_before_the_release(shared_url, register):
    store = leaselock.open(shared_url)
    code = f"""
        import atexit, sys, weakref
        def work():
            with store.lock("another"):
                print(guard.is_held, store.lock("x").locked())
        {register}
        import leaselock
        store = leaselock.open(sys.argv[1])
        guard = store.lock("x", ttl=600).acquire()
        {register}
    """
    done = python(code, shared_url)
    assert_no_crash(done)
    assert done.stdout == "True True\n" * 2
    assert not store.lock("x").locked()


BUSY = {
    "clients on a daemon thread": """
        def serve():
            async def client(number):
                while True:
                    with contextlib.suppress(Exception):
                        async with store.lock(f"l/{number}"):
                            await asyncio.sleep(0)

            async def main():
                await asyncio.gather(*(client(number) for number in range(3)))

            asyncio.run(main())

        threading.Thread(target=serve, daemon=True).start()
        time.sleep(0.3)
    """,
    "callbacks": """
        guards = [store.lock(f"l/{number}", renew_every=0.5).acquire() for number in range(4)]
        for guard in guards:
            guard.on_lost(work)
            store.lock(guard.name).break_lease(force=True)
        begun.wait()
    """,
    "updates": """
        def serve():
            async def main():
                await asyncio.gather(*(store.objects().update_async(f"data/{n}", work) for n in range(4)))

            asyncio.run(main())

        threading.Thread(target=serve, daemon=True).start()
        begun.wait()
    """,
}


@pytest.mark.parametrize("what", BUSY)
def test_busy_threads_do_not_crash_the_exit(tmp_path, what):
    begin = """
        import asyncio, contextlib, sys, threading, time, leaselock
        begun = threading.Event()

        def work(_):
            begun.set()
            for _ in range(100):
                time.sleep(0.002)

        class Late:
            def __del__(self, sleep=time.sleep):
                sleep(0.3)

        late = Late()
        store = leaselock.open(sys.argv[1])
    """
    code = textwrap.dedent(begin) + textwrap.dedent(BUSY[what]) + "sys.exit(3)"
    for round in range(4):
        url = "memory:///" if sys.platform == "win32" else f"file://{tmp_path}/{round}?create=true"
        output = python(code, url)
        assert output.returncode == 3 and "Fatal" not in output.stderr, output


def assert_exits_while_stuck(code):
    """Runs `code`, which must make another thread call `stay`, and exits while that thread is stuck in `stay`."""
    begin = """
        import asyncio, ctypes, sys, threading, time, leaselock
        is_stuck = threading.Event()

        # The exit clears the modules, so both functions keep `sleep` in a parameter.
        def stay(*_, pause=0.002, sleep=time.sleep):
            is_stuck.set()
            while True:
                sleep(pause)

        class Late:
            # This gives the thread time to ask for the GIL after Python has begun to finalise.
            def __del__(self, sleep=time.sleep):
                sleep(0.3)

        sys.late = Late()  # As a global variable, the stuck thread could keep it from being deleted.
        store = leaselock.open("memory:///")
    """
    output = python(textwrap.dedent(begin) + textwrap.dedent(code) + "\nis_stuck.wait(); sys.exit(3)")
    assert_no_crash(output, exit_code=3)


@pytest.mark.parametrize(
    "call",
    [
        "store.lock('x', ttl=Staying())",
        "store.semaphore('x', Staying())",
        "store.lock_all(Staying())",
        "reference = weakref.ref(store.lock('x'), stay)",
    ],
)
def test_daemon_thread_in_an_argument_or_a_finaliser_does_not_crash_the_exit(call):
    assert_exits_while_stuck(f"""
        import weakref

        class Staying:
            __float__ = __index__ = __len__ = __getitem__ = stay

        def work():
            {call}

        threading.Thread(target=work, daemon=True).start()
    """)


def test_daemon_threads_at_the_start_of_every_function_do_not_crash_the_exit():
    assert_exits_while_stuck("""
        import itertools, pickle

        def locked(name):
            with store.lock(name, ttl=60, payload={"a": 1}) as guard:
                guard.on_lost(print)
                guard.fence().claim(f"data/{name}").put(bytearray(1))
                assert store.lock(name).inspect() and not store.lock(name).try_acquire()

        def by_hand(name):
            lock = store.lock(name)
            lock.acquire(timeout=60)
            try:
                store.lock(name).acquire(timeout=0)
            except leaselock.Timeout:
                lock.release()

        async def in_a_task(name):
            async with store.lock(name):
                await store.once(f"once/{name}").run_async(asyncio.sleep, 0, 7)

        scenes = [
            locked,
            by_hand,
            lambda name: asyncio.run(in_a_task(name)),
            lambda name: [store.once(name, fingerprint=[1], encode=str, decode=int).run(lambda: 7) for _ in range(2)],
            lambda name: store.each(name).run(["a"], lambda item: None),
            lambda name: store.objects().update(name, lambda old: b"1"),
            lambda name: next(store.list()),
        ]
        names = (f"n{number}" for number in itertools.count())
        visited = set()
        is_exit_near = threading.Event()

        def stays_somewhere(scene, name):
            # The thread stays in the first call that this program or the package makes, and that has no thread yet.
            has_stopped, before = threading.Event(), len(visited)

            def profile(frame, event, _):
                caller = frame.f_back
                if event == "call" and caller and caller.f_globals["__name__"].startswith(("__main__", "leaselock")):
                    call = (caller.f_code, caller.f_lasti, frame.f_code)
                    if call not in visited:
                        visited.add(call)
                        has_stopped.set()
                        # Hundreds of threads that keep asking for the GIL would starve the next scene.
                        is_exit_near.wait()
                        stay(pause=0.1)

            def work():
                sys.setprofile(profile)
                scene(name)
                sys.setprofile(None)
                has_stopped.set()

            threading.Thread(target=work, daemon=True).start()
            has_stopped.wait()
            return len(visited) > before

        for scene in scenes:
            scene(next(names))  # A thread that stayed in an import would hold up the others.
            while stays_somewhere(scene, next(names)):
                pass
        assert len(visited) > 100, len(visited)
        is_exit_near.set()
    """)


# Python 3.12.0 to 3.12.2 can't start threads once the main thread has ended.
@pytest.mark.parametrize(
    "work",
    [
        "store.lock('x').acquire().release()",
        "store.once('x').run(lambda: True)",
        "asyncio.run(store.lock('x').acquire_async()).release()",
        "asyncio.run(store.objects().update_async('x', lambda old: b'1')) == b'1'",
        "store.lock('x', auto_renew=False).acquire().detach() and store.lock('x', dead_if=bool).acquire().release()",
    ],
)
@pytest.mark.parametrize("imports_late", [False, True])
def test_exit_handler_can_open_the_first_store(work, imports_late):
    code = f"""
        import asyncio, atexit, threading
        {"" if imports_late else "import leaselock"}

        @atexit.register
        def work():
            import leaselock
            store = leaselock.open("memory:///")
            print({work})
    """
    done = python(code)
    assert_no_crash(done)
    assert done.stdout == "True\n"


def test_thread_that_outlives_the_main_one_is_told_of_a_loss():
    code = f"""
        import threading, leaselock

        def work():
            threading.main_thread().join()
            store, is_lost = leaselock.open("memory:///"), threading.Event()
            guard = store.lock("x", ttl={BEYOND_STALL}, auto_renew=False).acquire()
            guard.on_lost(lambda reason: is_lost.set())
            print(is_lost.wait({PATIENCE / 2}))

        threading.Thread(target=work).start()
    """
    assert python(code).stdout == "True\n"


def test_callback_that_never_returns_does_not_crash_the_exit():
    assert_exits_while_stuck('threading.Thread(target=store.objects().update, args=("x", stay), daemon=True).start()')


@unix_only
def test_unresponsive_store_does_not_block_the_exit(tmp_path):
    code = """
        import os, signal, sys, time, leaselock
        store = leaselock.open(sys.argv[1])
        guard = store.lock("x", ttl=600).acquire()
        os.chmod(sys.argv[2], 0)
        os.rename(sys.argv[2], sys.argv[2] + ".gone")
        with open(sys.argv[2], "w"):
            pass
    """
    began = time.monotonic()
    locks = tmp_path / "locks"
    assert python(code, f"file://{locks}", str(locks)).returncode == 0
    assert time.monotonic() - began < PATIENCE / 2


def test_second_interpreter_gets_a_clear_error():
    code = """
        import leaselock
        try:
            import _interpreters as interpreters
        except ImportError:
            import _xxsubinterpreters as interpreters
        import sys
        interpreter = interpreters.create()
        program = f"import sys; sys.path[:] = {sys.path!r}; import leaselock"
        try:
            failed = interpreters.run_string(interpreter, program)
        except Exception as error:
            failed = error
        print(failed if failed is not None else "imported")
    """
    output = python(code)
    said = output.stdout + output.stderr
    assert "interpreters" in said and "imported" not in output.stdout.splitlines(), said


def test_log_messages_reach_python(shared_url):
    code = """
        import logging, sys, time, leaselock
        said = []

        class Listener(logging.Handler):
            def emit(self, record):
                said.append(f"{record.name} {record.levelname} {record.getMessage()}")

        logging.basicConfig(level=logging.INFO, handlers=[Listener()])
        leaselock.log_level(logging.INFO)
        store = leaselock.open(sys.argv[1])
        guard = store.lock("x").acquire()
        store.lock("x").break_lease(force=True, reason="a test")
        end = time.monotonic() + float(sys.argv[2])
        while not any("broke a lease" in line for line in said) and time.monotonic() < end:
            time.sleep(0.01)
        print("\\n".join(said))
    """
    output = python(code, shared_url, str(PATIENCE / 2))
    assert "leaselock INFO acquired" in output.stdout, output
    assert "leaselock WARNING broke a lease" in output.stdout, output


def bare_python(code, *options):
    """Runs a program with -S, which stops installed packages from importing arbitrary modules."""
    command = [sys.executable, "-S", *options, "-c", f"import sys; sys.path[:] = {sys.path!r}\n{textwrap.dedent(code)}"]
    return subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE)


def test_callback_does_not_make_its_thread_the_main_one():
    code = """
        import leaselock
        store = leaselock.open("memory:///")
        store.lock("x", auto_renew=False).acquire().detach()
        store.lock("x", dead_if=lambda holder: bool(__import__("threading"))).acquire().release()
        import threading
        print(threading.current_thread() is threading.main_thread())
    """
    assert bare_python(code).stdout == "True\n"


@pytest.mark.parametrize("lazy_imports", ["normal", "all"])
def test_program_without_logging_gets_warnings_but_no_import_after_the_hook_of_a_fork(lazy_imports):
    """A child forked during an import hangs when it needs that module. `lazy_imports` needs Python 3.15."""
    code = """
        import leaselock
        leaselock._import_everything()
        before = set(sys.modules)
        leaselock.log_level(20)
        store = leaselock.open("memory:///")

        @store.once("pay/{order}", fingerprint=lambda order: {"order": order})
        def pay(guard: leaselock.Run, order: int) -> "dict[str, int]":
            return {"receipt": order}

        pay(1)
        store.lock("dropped").acquire()
        store.once_per("nightly", "3650d", timezone="UTC", encode=int, decode=str).run(lambda: "no number")
        store.once_per("other", "3650d", timezone="UTC").run(list)
        store.once_per("other", "3650d", timezone="UTC", encode=str, decode=int).run(print)
        store.each("built-in").run([1], abs)
        try:
            store.each("batch", max_attempts=1).run([1, 2], lambda item: item.reel, concurrency=2)
        except leaselock.ItemsFailed:
            pass
        leaselock._threads.stop_readers(60)  # They write the rest of the log first.
        print(*set(sys.modules) - before)
    """
    done = bare_python(code, "-X", f"lazy_imports={lazy_imports}")
    assert (done.returncode, done.stdout.split()) == (0, []), done
    for warning in [
        '"dropped" can no longer be released',
        "encode or decode failed",
        "cannot be decoded",
        "item 2 failed",
        "AttributeError",
    ]:
        assert warning in done.stderr
    assert "leaselock: acquired" not in done.stderr


@unix_only
def test_warning_that_cannot_be_written_does_not_end_the_work():
    code = """
        import os, leaselock
        os.dup2(os.open(os.devnull, os.O_RDONLY), 2)
        job = leaselock.open("memory:///").once_per("nightly", "3650d", timezone="UTC", encode=int, decode=str)
        print(job.run(lambda: "no number"))
    """
    assert bare_python(code).stdout == "no number\n"


FIRST_PAYMENT = "import leaselock; leaselock.open('memory:///').once('pay/42').run(lambda: {'receipt': [7]})"


def test_import_and_first_payment_are_quick():
    def seconds(code):
        timed = f"import time; begin = time.process_time(); {code}; print(time.process_time() - begin)"
        return min(float(python(timed).stdout) for _ in range(5))

    # Use modules that most programs import as the baseline.
    ours, theirs = seconds(FIRST_PAYMENT), seconds("import asyncio, json")
    assert ours < 2 * theirs, f"{ours * 1000:.1f} ms against {theirs * 1000:.1f} ms"


def test_first_payment_imports_no_slow_module():
    done = bare_python(f"{FIRST_PAYMENT}; print(*sys.modules)")
    assert done.returncode == 0, done.stderr
    assert not {"asyncio", "datetime", "inspect", "logging", "typing", "urllib.parse"} & set(done.stdout.split())


@unix_only
def test_command_and_python_see_the_same_locks(store, command, tmp_path):
    url = f"file://{tmp_path}/locks"
    environment = {**os.environ, "LEASELOCK_STORE": url}

    def leaselock_(*arguments):
        return subprocess.run([command, *arguments], env=environment, capture_output=True, text=True, timeout=PATIENCE)

    with store.lock("x", owner="python") as guard:
        assert leaselock_("run", "-n", "x", "--", "true").returncode == 75
        shown = json.loads(leaselock_("show", "x", "--json").stdout)
        assert shown == {**store.lock("x").inspect(), "holders": shown["holders"]}
        assert shown["holders"][0]["token"] == guard.token
        assert shown["holders"][0]["owner"]["label"] == "python"
    holder = leaselock_("acquire", "--ttl", "1m", "x").stdout.strip()
    assert store.lock("x").try_acquire() is None
    store.lock("x").resume(holder).release()
    assert leaselock_("run", "-n", "x", "--", "true").returncode == 0


@unix_only
def test_command_and_python_exclude_each_other(url, command, tmp_path):
    """CLI and Python processes increment a number in a file that only the lock protects."""
    name = tmp_path / "count"
    name.write_text("0")
    environment = {**os.environ, "LEASELOCK_STORE": url}
    increment = f"value=$(cat {name}); echo $((value + 1)) > {name}"
    loop = f"for round in 1 2 3; do '{command}' run counter -- sh -c '{increment}' || exit 1; done"
    shells = [subprocess.Popen(["sh", "-c", loop], env=environment) for _ in range(2)]
    context = multiprocessing.get_context("spawn")
    pythons = [context.Process(target=count, args=(url, 3, name)) for _ in range(2)]
    for process in pythons:
        process.start()
    for process in pythons:
        process.join(2 * PATIENCE)
        assert process.exitcode == 0
    for shell in shells:
        assert shell.wait(2 * PATIENCE) == 0
    assert name.read_text().strip() == "12"


@unix_only
def test_forked_child_can_drop_a_store_before_the_fork_hook(tmp_path):
    code = """
        import os, sys, threading
        held = []
        os.register_at_fork(after_in_child=held.clear)  # This hook runs before the package's.
        import leaselock
        busy = leaselock.open(sys.argv[1])
        def look():
            while True:
                busy.lock("x").inspect()
        for _ in range(4):
            threading.Thread(target=look, daemon=True).start()
        for _ in range(200):
            held.append(leaselock.open(sys.argv[1]))
            held.append(busy)
            child = os.fork()
            if child == 0:
                os._exit(0)
            assert os.waitpid(child, 0)[1] == 0
            held.clear()
        os._exit(0)
    """
    assert python(code, f"file://{tmp_path}/locks").returncode == 0


@unix_only
@pytest.mark.parametrize("module", ["leaselock._decorators", "json.decoder"])
def test_fork_waits_for_a_thread_that_imports(module):
    code = f"""
        import os, signal, threading, time, leaselock
        store, is_importing = leaselock.open("memory:///"), threading.Event()

        def linger_in_import(frame, event, _):
            if event == "call" and frame.f_globals["__name__"] == {module!r} and not is_importing.is_set():
                is_importing.set()
                time.sleep(0.5)  # It only makes it likelier that the fork is called meanwhile.

        def run_once(key):
            return store.once(key)(lambda: 0)()

        threading.Thread(target=lambda: sys.setprofile(linger_in_import) or run_once("x")).start()
        is_importing.wait()
        if (child := os.fork()) == 0:
            signal.alarm({PATIENCE // 2})
            os._exit(run_once("y"))
        sys.exit(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
    """
    assert bare_python(code).returncode == 0


@unix_only
def test_child_that_is_forked_during_the_first_open_can_open_a_store():
    """Each trial is a new process, which forks several times because the first fork may be too early or too late."""
    code = f"""
        import os, signal, threading, leaselock

        def trial():
            threading.Thread(target=leaselock.open, args=("memory:///",)).start()
            for _ in range(4):
                if os.fork() == 0:
                    signal.alarm({PATIENCE // 2})
                    leaselock.open("memory:///")
                    os._exit(0)
            os._exit(any([os.wait()[1] for _ in range(4)]))

        for _ in range(10):
            if os.fork() == 0:
                trial()
            assert os.wait()[1] == 0
    """
    assert python(code).returncode == 0

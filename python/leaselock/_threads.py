"""The threads that run Python code on behalf of the Rust core.

The core's own threads renew leases, so they must never wait for the GIL. Instead, they put anything meant for Python on
one of two queues, each served by a *reader* thread:

- The event reader drives background calls and invokes *listeners*. A listener is a short internal function that wakes
  an asyncio task or receives a *question* from the core, such as a request for new credentials.
- The log reader writes log messages.

Each user callback, such as `on_lost` or `dead_if`, runs on a thread of its own. A callback can block indefinitely, or
wait for a lock itself, so running it on a reader would stall every task in the process.

Python 3.12.0 to 3.12.2 can't start a thread after the main thread has ended, so on those versions `__init__.py` starts
the readers early. If even that is too late, any caller that waits for a call serves the queues itself.
"""

from __future__ import annotations

import _thread
import atexit
import itertools
import sys
import time

from . import _leaselock
from ._caller import are_locks_patched, unpatched
from ._public_names import keep_first_namespace

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Callable

    from ._leaselock import Call, Question

#: The value of `logging.WARNING`, to avoid importing `logging`.
WARNING = 30

#: How often to check on one of our threads while waiting for it, in seconds.
CHECK_INTERVAL = 0.001
#: How long a fork or the shutdown of `logging` waits for a log handler, in seconds. The handler may be stuck.
LOG_TIMEOUT = 5

#: The argument of `leaselock.log_level`.
requested_level = WARNING
#: One item for each fork in progress. The log reader starts no message meanwhile.
FORKS: list[None] = []

#: Listeners, keyed by the number that identifies them to the core. A listener is called with each of its questions, and
#: finally with None.
LISTENERS: dict[int, Callable[[Question | None], object]] = {}
NUMBERS = itertools.count()

# A forked child inherits the next tables but none of the threads, so each entry records its process.

#: The processes that have started both readers.
HAS_READERS: set[int] = set()
#: For each process and queue, a unique object that identifies the thread reading that queue.
READERS: dict[tuple[int, object], object] = {}
#: The process of each of our running threads. The keys are arbitrary unique objects.
RUNNING: dict[object, int] = {}
#: For each process, the thread that is writing one of the core's log messages.
LOG_WRITERS: dict[int, int] = {}
#: For each process, the handler through which `logging.shutdown` calls `_drain_log`.
LOG_DRAINS: dict[int, object] = {}
#: The processes that drop all messages but warnings until the log has caught up.
IS_SHEDDING: set[int] = set()


def start_readers() -> bool:
    """Start this process's two readers if necessary. Returns True if both are running."""
    process = _leaselock.process_number()
    if process not in HAS_READERS:
        import threading

        # Before Python 3.13, whichever thread first imports `threading` is treated as the main thread. Settle that now,
        # or a callback could import it first on one of our threads.
        threading.main_thread()
        _leaselock.open_queues()
        if _start_thread(_read, _serve_event) and _start_thread(_read, _write_log_line):
            HAS_READERS.add(process)
    return process in HAS_READERS


def read_unless_readers_run() -> None:
    """If the readers couldn't be started, drain the queues on the calling thread."""
    if _leaselock.process_number() not in HAS_READERS:
        while _serve_event(False) or _write_log_line(False):
            pass


def stop_readers(timeout: float) -> None:
    """Let the readers drain the queues, and wait up to `timeout` seconds for them and any callbacks to finish."""
    read_unless_readers_run()
    _leaselock.close_queues()
    _wait_until(lambda: _leaselock.process_number() not in RUNNING.values(), timeout)


def request_log_level(level: int) -> None:
    global requested_level
    requested_level = level
    _leaselock.set_log_level(level)


def follow_logging() -> None:
    """Apply the level of the `leaselock` logger, and have the log drained before `logging` shuts down."""
    if "logging" not in sys.modules:
        return

    import logging

    # An inherited level doesn't count, or `basicConfig(level=INFO)` would fill every program's log with lock events.
    if requested_level == WARNING:
        _leaselock.set_log_level(min(getattr(_existing_logger(), "level", 0) or WARNING, WARNING))

    process = _leaselock.process_number()
    if process not in LOG_DRAINS:
        # `atexit` calls its newest function first, and `logging.shutdown` flushes its newest handler first. We need
        # both: the program may create handlers later, or log from an exit function that runs after ours.
        LOG_DRAINS[process] = handler = logging.NullHandler()
        vars(handler)["flush"] = atexit.register(_drain_log)


def pause_log() -> None:
    """Wait until no log message is being written. Called before each fork.

    The child would otherwise inherit the lock of the log file's buffer in the locked state, and hang when it logs.
    """
    FORKS.append(None)
    process, thread = _leaselock.process_number(), unpatched(_thread, "get_ident")()
    _wait_until(lambda: LOG_WRITERS.get(process, thread) == thread, LOG_TIMEOUT)  # A handler may itself fork.


def watch(call: Call[Any], when_over: Callable[[Call[Any]], object]) -> bool:
    """Keep `call` alive and run it in the background. Returns False if there's no reader to run it.

    `when_over` is called when the call ends, even after `cancel`. It must not block.
    """
    call.watch(_add_listener(lambda _: when_over(call)))
    return start_readers()


def add_answerer(answer: Callable[[Question], object]) -> int:
    """Register `answer` to handle each question on a new thread. Returns the listener number to pass to the core."""
    return _add_listener(lambda question: None if question is None else call_back(answer, question))


def call_back(function: Callable[..., object], *arguments: Any) -> None:
    """Call user code on a new thread, or on the current thread if a new one can't be started."""
    if not _start_thread(call_unraisably, function, *arguments):
        call_unraisably(function, *arguments)


def call_unraisably(function: Callable[..., object], *arguments: Any) -> None:
    """Call `function`, reporting any exception to `sys.unraisablehook` because there's no caller to catch it."""
    try:
        function(*arguments)
    except BaseException as error:
        ExceptionOfCallback(error)  # Dropped immediately, which reports the exception.


class ExceptionOfCallback:
    """Reports an exception to `sys.unraisablehook` by raising it from `__del__`.

    Python has no function for this, but it does report exceptions raised in finalisers.
    """

    def __init__(self, error: BaseException) -> None:
        self._error = error

    def __del__(self) -> None:
        raise self._error


def _add_listener(listener: Callable[[Question | None], object]) -> int:
    number = next(NUMBERS)
    LISTENERS[number] = listener
    return number


def _start_thread(function: Callable[..., object], *arguments: Any) -> bool:
    """Start an OS thread, even under gevent. Returns False if the OS or the interpreter refuses."""
    identity = object()

    def run() -> None:
        try:
            function(*arguments)
        finally:
            RUNNING.pop(identity, None)

    try:
        RUNNING[identity] = _leaselock.process_number()
        unpatched(_thread, "start_new_thread")(run, ())
    except BaseException as error:
        RUNNING.pop(identity, None)
        if not isinstance(error, RuntimeError):
            raise
        return False
    return True


def _wait_until(condition: Callable[[], object], timeout: float) -> bool:
    """Block this thread, even under gevent, until `condition` holds. Returns False after `timeout` seconds."""
    deadline = time.monotonic() + timeout
    while not condition():
        if time.monotonic() > deadline:
            return False
        unpatched(time, "sleep")(CHECK_INTERVAL)
    return True


def _read(serve_next: Callable[[bool], bool]) -> None:
    """Serve one queue until it's closed. This is a reader thread's main loop."""
    # Exit if this queue already has a reader, since a second one would process entries out of order. That can happen
    # when two threads open their first stores at the same time.
    identity = object()
    if READERS.setdefault((_leaselock.process_number(), serve_next), identity) is not identity:
        return
    while serve_next(True):
        pass


def _serve_event(wait: bool) -> bool:
    event = _leaselock.next_event(wait)
    if event is None:
        return False
    number, question = event
    listener = LISTENERS.pop(number) if question is None else LISTENERS[number]
    call_unraisably(listener, question)
    return True


def _write_log_line(wait: bool) -> bool:
    line = _leaselock.next_log_line(wait)
    if line is None:
        return False
    process = _leaselock.process_number()
    is_dropped = process in IS_SHEDDING and line[0] < WARNING
    try:
        # `pause_log` announces its fork and then looks for a writer. We do the reverse, so one of us sees the other.
        # With a lock instead, a busy reader could keep retaking it until the fork has timed out.
        LOG_WRITERS[process] = unpatched(_thread, "get_ident")()
        while FORKS:
            LOG_WRITERS.pop(process, None)
            unpatched(time, "sleep")(CHECK_INTERVAL)
            LOG_WRITERS[process] = unpatched(_thread, "get_ident")()
        if not is_dropped:
            call_unraisably(_log, *line)
    finally:
        LOG_WRITERS.pop(process, None)
        _leaselock.end_log_line(is_dropped)
    if not _leaselock.log_backlog():
        IS_SHEDDING.discard(process)
    return True


def _drain_log() -> None:
    """Wait for the queued messages to be written. If that takes too long, drop all but the warnings."""
    read_unless_readers_run()
    process = _leaselock.process_number()
    if process not in IS_SHEDDING and not _wait_until(lambda: not _leaselock.log_backlog(), LOG_TIMEOUT):
        IS_SHEDDING.add(process)
        _wait_until(lambda: not _leaselock.log_backlog(), LOG_TIMEOUT)


def _existing_logger() -> Any:
    """Return the `leaselock` logger, or None. Creating it would let a later `dictConfig` disable it."""
    import logging

    logger = logging.root.manager.loggerDict.get("leaselock")
    return logger if isinstance(logger, logging.Logger) else None


def _log(level: int, text: str, attributes: dict[str, object]) -> None:
    # Bypass `logging` if locks are monkey-patched. It takes locks, and a greenlet that waits for one while this thread
    # holds it may never be woken.
    if are_locks_patched():
        write_to_stderr(text)
    else:
        log(level, text, attributes=attributes)


def log(level: int, text: str, error: BaseException | None = None, attributes: dict[str, object] | None = None) -> None:
    """Log a message to the `leaselock` logger, with the traceback of `error`, and `attributes` on its record.

    If the program hasn't imported `logging`, it has no handlers, so we print what `logging` would have printed. We
    don't import it ourselves, because a child forked during that import would wait forever for the import to finish.
    """
    if "logging" in sys.modules:
        import logging

        # `getLogger` and `isEnabledFor` take a lock that a fork or `dictConfig` may hold while it waits for us.
        logger = _existing_logger() or logging.getLogger("leaselock")
        lowest = logger.level or (requested_level if requested_level < WARNING else logger.getEffectiveLevel())
        if level >= lowest and level > logger.manager.disable:
            exc_info = None if error is None else (type(error), error, error.__traceback__)
            record = logger.makeRecord(logger.name, level, __file__, 0, "%s", (text,), exc_info)
            # `extra` would raise an error if the program's record factory sets an attribute of the same name.
            vars(record).update(attributes or {})
            logger.handle(record)
    elif level >= WARNING:
        if error is not None:
            import traceback

            text += "\n" + "".join(traceback.format_exception(error)).rstrip()
        write_to_stderr(text)


def write_to_stderr(text: str) -> None:
    """Write a message to stderr with a single system call, without using locks, `logging` or `sys.stderr`."""
    # gevent and eventlet patch `os`, but not the underlying module.
    system = sys.modules.get("posix") or sys.modules["nt"]
    try:
        system.write(2, f"leaselock: {text}\n".encode(errors="backslashreplace"))
    except OSError:  # The program may have no stderr. As with `logging`, a warning must not abort its work.
        pass


keep_first_namespace(globals())

"""Identifies the calling thread, greenlet or asyncio task.

Many callers can share one `Lock` object, and `lock.release()` takes no
argument to say which hold to end. Each hold therefore belongs to the
`Caller` that acquired it. This also lets us warn a caller that waits for a
lock it already holds.

A hold can move to another caller, because a generator can be resumed
anywhere. FastAPI does this with every non-`async` dependency. So a hold is
identified by a `Place`, which also records the running generators.

gevent and eventlet run many *greenlets* (coroutines with their own stacks)
on one thread, scheduled by a special greenlet called the *hub*. A greenlet
that's waiting for a lock must yield to the hub rather than block the
thread, because the holder may be another greenlet on the same thread. The
functions at the end of this file detect these packages without importing
them.
"""

from __future__ import annotations

import _thread
import sys
import weakref

from ._leaselock import ThreadHandle

TYPE_CHECKING = False
if TYPE_CHECKING:
    from types import FrameType
    from typing import Any, Callable

# Code object flags, copied from `inspect`.
CO_GENERATOR = 0x20
CO_COROUTINE = 0x80
CO_ASYNC_GENERATOR = 0x200


class Caller:
    """A thread or greenlet, and the asyncio task running on it.

    `Caller()` describes the code that calls it.
    """

    def __init__(self) -> None:
        greenlet, task = _greenlet_unless_main(), _current_task()
        self._native_thread = ThreadHandle()
        self._thread_id = unpatched(_thread, "get_ident")()
        # Programs treat a gevent or eventlet greenlet as a thread. Other greenlets share their thread, like tasks.
        # SQLAlchemy runs parts of a task in such greenlets, so the task takes precedence.
        is_green_thread = greenlet is not None and sleep_of_hub() is not None
        inner = greenlet if task is None and not is_green_thread else task

        self.thread: object = _identity_of(greenlet) if is_green_thread else self._native_thread.number
        self.task: object = None if inner is None else _identity_of(inner)
        #: Whether `task` stands for an asyncio task rather than a greenlet.
        self.is_task = task is not None
        #: A hashable id that compares equal for the same caller.
        self.id = (self.thread, self.task)

        # Used later to check whether the caller has ended.
        self._weak_task = None if task is None else getattr(task, "_leaselock_adopted_by", None) or weakref.ref(task)
        self._weak_greenlet = None if greenlet is None else weakref.ref(greenlet)

    def encloses(self, inner: Caller) -> bool:
        """Return whether this caller is blocked whenever `inner` waits.

        That's the case if they're the same caller, or if `inner` is a task on
        an event loop that this caller runs.
        """
        return self.thread == inner.thread and (self.task is None or self.task is inner.task)

    def has_ended(self) -> bool:
        """Return whether the task, or else the greenlet or thread, has finished."""
        if self._weak_task is not None:
            task = self._weak_task()
            return task is None or bool(task.done())
        if self._weak_greenlet is not None and getattr(self._weak_greenlet(), "dead", True):
            return True
        return self._native_thread.has_ended

    def may_be_running(self) -> bool:
        """Return whether the caller can still be executing Python code.

        `Thread.join` returns a moment before the native thread ends, so `has_ended` alone would race with it.
        """
        return not self.has_ended() and self._thread_id in sys._current_frames()

    def adopt_current_task(self) -> None:
        """Make the running task count as this caller.

        Used when we run the caller's work in a separate task while the caller
        waits. From the user's point of view, that's still their own task.
        """
        task = _current_task()
        if task is not None and self._weak_task is not None:
            task._leaselock_caller = self.task
            task._leaselock_adopted_by = self._weak_task


class Place:
    """A caller, and the generators that it's running.

    `Place()` describes the code that calls it.
    """

    def __init__(self) -> None:
        self.caller = Caller()
        self.generators = _running_generators()
        #: The innermost generator, or None.
        self.generator = self.generators[0] if self.generators else None

    def is_in_generator_of(self, other: Place) -> bool:
        """Return whether both places are in the same generator, whoever runs it."""
        return self.generator is not None and self.generator == other.generator


def _identity_of(task_or_greenlet: Any) -> object:
    """Return a unique object that identifies a task or greenlet.

    We can't use its address, because Python reuses addresses. A new task would
    inherit the holds of one that had ended.
    """
    if not hasattr(task_or_greenlet, "_leaselock_caller"):
        task_or_greenlet._leaselock_caller = object()
    return task_or_greenlet._leaselock_caller


def running_loop() -> Any:
    """Return this thread's running event loop, or None.

    Unlike `asyncio.get_running_loop`, this never imports asyncio or raises.
    """
    get_loop = get_if_imported("asyncio", "_get_running_loop")
    return None if get_loop is None else get_loop()


def _current_task() -> Any:
    # Outside an event loop, `current_task` raises an exception that we couldn't distinguish from a cancellation.
    return None if running_loop() is None else sys.modules["asyncio"].current_task()


def _running_generators() -> list[tuple[int, int]]:
    """Return the generators on the stack, innermost first.

    Each is identified by the addresses of its frame and code object, which are
    stable until the generator ends. Python then reuses the frame's address, so
    we need the code's address to tell different functions apart.
    """
    found = []
    kinds = CO_GENERATOR | CO_ASYNC_GENERATOR
    frame: FrameType | None = sys._getframe(1)
    while frame is not None:
        code = frame.f_code
        # Skip generator expressions. In `all(lock.acquire() for lock in locks)`, the enclosing function is the holder.
        if code.co_flags & kinds and code.co_name != "<genexpr>":
            found.append((id(frame), id(code)))
        # Skip plain generators from here on. One that called this coroutine is running the event loop, so it's on every
        # task's stack and can't distinguish between tasks.
        if code.co_flags & CO_COROUTINE:
            kinds = CO_ASYNC_GENERATOR
        frame = frame.f_back
    return found


def get_if_imported(module: str, name: str) -> Any:
    """Return `module.name`, or None if the program hasn't imported the module.

    A program that hasn't imported a module isn't using it.
    """
    return getattr(sys.modules.get(module), name, None)


def _greenlet_unless_main() -> Any:
    """Return the running greenlet, or None if it's its thread's main greenlet.

    The main greenlet may have acquired locks before `greenlet` was imported,
    when we identified it by its thread. It must keep that identity, or it
    wouldn't find those locks again.
    """
    current = get_if_imported("greenlet", "getcurrent")
    return None if current is None or current().parent is None else current()


def sleep_of_hub() -> Callable[[float], object] | None:
    """Return the `sleep` function that yields to this greenlet's hub.

    Returns None if waiting has to block the thread instead.
    """
    current = get_if_imported("greenlet", "getcurrent")
    if current is None:
        return None

    # Use private names, because the public `get_hub` would create a hub on a thread that has none.
    get_hub = get_if_imported("gevent._hub_local", "get_hub_if_exists")
    package, hub = "gevent", get_hub and get_hub()
    if hub is None:
        scheduler = getattr(get_if_imported("eventlet.hubs", "_threadlocal"), "hub", None)
        package, hub = "eventlet", getattr(scheduler, "greenlet", None)

    # The hub itself cannot sleep, because sleeping means switching to the hub.
    if hub is None or hub is current():
        return None
    sleep: Callable[[float], object] | None = get_if_imported(package, "sleep")
    return sleep


def are_locks_patched() -> bool:
    """Return whether gevent or eventlet has monkey-patched `threading`'s locks."""
    by_eventlet = get_if_imported("eventlet.patcher", "is_monkey_patched")
    by_gevent = get_if_imported("gevent.monkey", "is_module_patched")
    return bool((by_eventlet and by_eventlet("thread")) or (by_gevent and by_gevent("threading")))


def unpatched(module: Any, name: str) -> Any:
    """Return a built-in module's function, bypassing gevent or eventlet patches."""
    function = getattr(module, name)
    patched_by = (getattr(function, "__module__", None) or "").partition(".")[0]
    if patched_by == "gevent":
        return sys.modules["gevent.monkey"].get_original(module.__name__, name)
    if patched_by == "eventlet":
        return getattr(sys.modules["eventlet.patcher"].original(module.__name__), name)
    return function

"""Detects gevent and eventlet, without importing them.

Both run many *greenlets*, which are coroutines with a stack of their own, on one thread. One of them,
the *hub*, is the scheduler. A greenlet that waits for a lock must not block the thread, because the
holder may be another greenlet of that thread. It has to sleep through the hub.
"""

from __future__ import annotations

import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Callable


def get_if_imported(module: str, name: str) -> Any:
    """`module.name`, or None. A program that has not imported the module does not use it."""
    return getattr(sys.modules.get(module), name, None)


def greenlet_unless_main() -> Any:
    """The greenlet that is running, or None if that is the main greenlet of its thread.

    The main greenlet may have acquired locks before the program imported `greenlet`, when we still
    knew it by its thread. It has to keep that identity, or it would not find those locks again.
    """
    current = get_if_imported("greenlet", "getcurrent")
    return None if current is None or current().parent is None else current()


def sleep_of_hub() -> Callable[[float], object] | None:
    """The function with which the running greenlet lets the others run. None if a wait has to block the thread."""
    current = get_if_imported("greenlet", "getcurrent")
    if current is None:
        return None

    # These names are private, but the public `get_hub` would create a hub in a thread that has none.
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
    """Whether gevent or eventlet has replaced the locks of `threading` with its own."""
    by_eventlet = get_if_imported("eventlet.patcher", "is_monkey_patched")
    by_gevent = get_if_imported("gevent.monkey", "is_module_patched")
    return bool((by_eventlet and by_eventlet("thread")) or (by_gevent and by_gevent("threading")))


def unpatched(module: Any, name: str) -> Any:
    """A function of a built-in module, as it was before gevent or eventlet replaced it."""
    function = getattr(module, name)
    patched_by = (getattr(function, "__module__", None) or "").partition(".")[0]
    if patched_by == "gevent":
        return sys.modules["gevent.monkey"].get_original(module.__name__, name)
    if patched_by == "eventlet":
        return getattr(sys.modules["eventlet.patcher"].original(module.__name__), name)
    return function

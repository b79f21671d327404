"""Methods of the native classes that are written in Python."""

from __future__ import annotations

from . import _asyncio, _decorators
from . import _leaselock as native

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Callable

# These native methods return a Call that has not begun. Each becomes a blocking method, and a coroutine with the
# suffix `_async`.
CALLS = {
    native.Barrier: "wait",
    native.Claimed: "put",
    native.Election: "leader",
    native.Fence: "put_new put_fenced claim",
    native.Guard: "renew confirm set_payload release downgrade detach",
    native.Latch: "arrive wait inspect",
    native.Lock: "release locked inspect resize release_detached break_lease",
    native.NativeOnce: "start inspect break_lease forget",
    native.Objects: "read put_new",
    native.Run: "finish fail abandon",
    native.Session: "close",
    native.Shards: "join members",
    native.ShardWorker: "set_payload leave",
    native.Store: "session diagnose shutdown",
}

# The same, but the lock keeps the guard that these return.
ACQUISITIONS = "acquire try_acquire resume"


def add_two_forms(
    kind: type, name: str, wait: Callable[[Any, Any], Any], awaited: Callable[[Any, Any], Any]
) -> None:
    call = getattr(kind, name)

    def blocking(self: Any, *arguments: Any, **options: Any) -> Any:
        return wait(self, call(self, *arguments, **options))

    def coroutine(self: Any, *arguments: Any, **options: Any) -> Any:
        return awaited(self, call(self, *arguments, **options))

    coroutine.__doc__ = f"`{name}` as a coroutine."
    blocking.__doc__ = call.__doc__
    for form, form_name in (blocking, name), (coroutine, f"{name}_async"):
        form.__name__, form.__qualname__ = form_name, f"{kind.__name__}.{form_name}"
        form.__dict__["__wrapped__"] = call  # help() takes the signature from there.
        setattr(kind, form_name, form)


for kind, names in CALLS.items():
    for name in names.split():
        add_two_forms(kind, name, lambda _, call: call.wait(), lambda _, call: _asyncio.awaited(call))
native.Lock._acquire = native.Lock.acquire  # type: ignore[method-assign, assignment]
for name in ACQUISITIONS.split():
    add_two_forms(native.Lock, name, native.Lock._wait, _asyncio.acquired)

for kind, name, method in [
    (native.Guard, "run_async", _asyncio.run_async),
    (native.Election, "lead_async", _asyncio.lead_async),
    (native.Lock, "__aenter__", _asyncio.enter_lock),
    (native.Lock, "__call__", _decorators.locked),
    (native.Leased, "__aenter__", _asyncio.enter),
    (native.Leased, "__aexit__", _asyncio.leave),
]:
    method.__name__, method.__qualname__ = name, f"{kind.__name__}.{name}"
    method.__annotations__ = {}  # help() would show them as quoted texts.
    setattr(kind, name, method)

"""Methods of the native classes that are written in Python."""

from __future__ import annotations

from . import _asyncio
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
    native.NativeOnce: "start inspect forget",
    native.Objects: "read put_new",
    native.Run: "finish abandon",
    native.Session: "close",
    native.Shards: "join members",
    native.ShardWorker: "set_payload leave",
    native.Store: "session diagnose shutdown",
}

# The same, but the lock keeps the guard that these return.
ACQUISITIONS = "acquire try_acquire resume"


def locked(self: native.Lock, work: Callable[..., Any]) -> Callable[..., Any]:
    """Decorate a function or a coroutine function: it runs under the lock.

    If `work` has an argument `guard`, it gets the `Guard` there. The
    decorated function does not have that argument. If the lease is lost, a
    coroutine is cancelled, and a function raises `Lost` at its end.
    """
    import functools
    import inspect

    if inspect.isgeneratorfunction(work) or inspect.isasyncgenfunction(work):
        raise TypeError("a generator runs after its call, without the lock: use a with block in it")
    signature = inspect.signature(work)
    shown = signature.replace(parameters=[each for name, each in signature.parameters.items() if name != "guard"])

    def call(guard: native.Guard, arguments: Any, named: Any) -> Any:
        if shown == signature:
            return work(*arguments, **named)
        bound = shown.bind(*arguments, **named)
        both = inspect.BoundArguments(signature, {**bound.arguments, "guard": guard})
        return work(*both.args, **both.kwargs)

    if inspect.iscoroutinefunction(work):

        @functools.wraps(work)
        async def under_lock(*arguments: Any, **named: Any) -> Any:
            async with self as guard:
                return await guard.run_async(call(guard, arguments, named))

    else:

        @functools.wraps(work)
        def under_lock(*arguments: Any, **named: Any) -> Any:
            with self as guard:
                return call(guard, arguments, named)

    if shown != signature:
        under_lock.__signature__ = shown  # type: ignore[attr-defined]
        under_lock.__annotations__ = {name: kind for name, kind in work.__annotations__.items() if name != "guard"}
    return under_lock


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
    (native.Lock, "__call__", locked),
    (native.Leased, "__aenter__", _asyncio.enter),
    (native.Leased, "__aexit__", _asyncio.leave),
]:
    method.__name__, method.__qualname__ = name, f"{kind.__name__}.{name}"
    method.__annotations__ = {}  # help() would show them as quoted texts.
    setattr(kind, name, method)

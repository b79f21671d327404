"""Gives each native method that waits its blocking form, and its form for asyncio.

Each method that waits is written once in Rust, where it checks its arguments and returns a `Call`
that has not begun. Importing this module replaces that method with two *forms*: a blocking method
of the same name, and one with the suffix `_async` that returns a coroutine.

Ctrl-C, or the exception with which another thread cancels this one, can come at the start of any
Python function and after any call. Its traceback keeps the variables of these functions alive, so
we cannot rely on a guard being dropped. `tests/test_cancel.py` tries each of those points.
"""

from __future__ import annotations

from . import _asyncio
from . import _leaselock as native

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Callable

    #: A blocking method, and the one that returns a coroutine.
    Forms = tuple[Callable[..., Any], Callable[..., Any]]

#: The native methods that return a `Call`, by their class.
CALLS = {
    native.Claimed: "put",
    native.Election: "leader",
    native.Fence: "put_new put_fenced claim",
    native.Guard: "renew confirm set_payload release downgrade detach",
    native.Lock: "release locked inspect resize release_detached break_lease",
    native.NativeEach: "inspect",
    native.NativeOnce: "inspect break_lease forget",
    native.Objects: "read put_new",
    native.Run: "finish fail abandon",
    native.Store: "retire history waiters prune diagnose shutdown",
}

#: The methods of `Lock` whose `Call` returns a guard, which the lock then has to keep.
ACQUISITIONS = "acquire try_acquire resume"


def forms_of_call(begin: Callable[..., native.Call]) -> Forms:
    def blocking(self: Any, *arguments: Any, **options: Any) -> Any:
        # No variable may name the call. A traceback would keep it alive, and with it a lease that
        # it was to release.
        return begin(self, *arguments, **options).wait()

    def coroutine(self: Any, *arguments: Any, **options: Any) -> Any:
        return _asyncio.await_call(begin(self, *arguments, **options))

    return blocking, coroutine


def forms_of_acquisition(begin: Callable[..., native.Call]) -> Forms:
    def blocking(self: native.Lock, *arguments: Any, **options: Any) -> Any:
        guard = None
        try:
            guard = self._wait(begin(self, *arguments, **options))
            if guard:  # A busy lock can also give False or None.
                self._keep(guard, native.Acquirer.current())
            return guard
        except BaseException:
            # Ctrl-C, or the exception that cancels this thread, can come after any call. The caller
            # does not get the guard then, so nothing else would release it.
            if guard:
                self._abandon(guard)
            raise

    def coroutine(self: native.Lock, *arguments: Any, **options: Any) -> Any:
        # The hold belongs to whoever calls this, and not to the task that awaits the coroutine.
        # `wait_for`, `gather` and `shield` await it in a task of their own, which then ends.
        return _asyncio.await_acquisition(
            self, begin(self, *arguments, **options), native.Acquirer.current()
        )

    return blocking, coroutine


def add_two_forms(kind: type, name: str, forms_of: Callable[[Any], Forms]) -> None:
    """Replace the native method `name` of the class `kind` with its two forms."""
    # If this module runs again, the class already has the blocking form in place of the native
    # method. That form returns no `Call`, so we must not wrap it a second time.
    method = getattr(kind, name)
    begin = getattr(method, "__wrapped__", method)

    blocking, coroutine = forms_of(begin)
    coroutine.__doc__ = f"`{name}` as a coroutine."
    blocking.__doc__ = begin.__doc__
    for form, form_name in (blocking, name), (coroutine, f"{name}_async"):
        form.__name__ = form_name
        form.__qualname__ = f"{kind.__name__}.{form_name}"
        form.__dict__["__wrapped__"] = begin  # help() takes the signature from there.
        setattr(kind, form_name, form)


for kind, names in CALLS.items():
    for name in names.split():
        add_two_forms(kind, name, forms_of_call)
for name in ACQUISITIONS.split():
    add_two_forms(native.Lock, name, forms_of_acquisition)
# `async with` and `lead_async` need the native method, because they await its `Call` themselves.
native.Lock._acquire = vars(native.Lock.acquire)["__wrapped__"]  # type: ignore[method-assign]

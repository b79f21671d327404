"""Adds methods that are written in Python to the native classes.

Such a method is defined beside the Python code that it needs, as `Store.once` is beside `Once`. The
native part then need not know that code. Type checkers find the method in `_leaselock.pyi`.
"""

from __future__ import annotations

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Callable, TypeVar

    F = TypeVar("F", bound=Callable[..., Any])


def method_of(kind: type, name: str | None = None) -> Callable[[F], F]:
    """Make the decorated function a method of the class `kind`, by default under its own name."""

    def attach(function: F) -> F:
        function.__name__ = name or function.__name__
        function.__qualname__ = f"{kind.__name__}.{function.__name__}"
        function.__annotations__ = {}  # help() would show them as quoted texts.
        setattr(kind, function.__name__, function)
        return function

    return attach

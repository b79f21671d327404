"""Makes the public classes and functions look in `help()` and in pickles as the program knows them."""

from __future__ import annotations

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, TypeVar

    T = TypeVar("T")


def without_annotations(class_or_function: T) -> T:
    """Remove the annotations at runtime, where `help()` would show them as quoted texts."""
    members: Any = vars(class_or_function).values() if isinstance(class_or_function, type) else [class_or_function]
    for member in members:
        function = getattr(member, "__func__", member)
        if hasattr(function, "__code__"):
            function.__annotations__ = {}
    return class_or_function


def public(kind: T) -> T:
    """Also call the class `leaselock.Lock`, for example, so that no pickle depends on the file that defines it."""
    kind.__module__ = "leaselock"
    return without_annotations(kind)

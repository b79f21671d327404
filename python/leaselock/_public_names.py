"""Keeps the public classes as the program knows them: in `help()`, in pickles, and after `importlib.reload`."""

from __future__ import annotations

from ._leaselock import first_import

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Callable, TypeVar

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


def created_by(noun: str, advice: str, first_argument: type | tuple[type, ...]) -> Callable[[T], T]:
    """Let a class give `advice` if a program calls it directly, as it would call the lock of another library.

    Our own calls are told apart by the type of their first argument. Without this, the program would get an error
    about our private parameters, or an object that fails only at its first use.
    """

    def decorate(kind: Any) -> Any:
        initialise = kind.__init__

        def __init__(self: Any, first: Any = None, /, *others: Any, **named: Any) -> None:
            if not isinstance(first, first_argument):
                raise TypeError(f"{noun} cannot be created directly: {advice}")
            initialise(self, first, *others, **named)

        __init__.__qualname__ = initialise.__qualname__
        __init__.__doc__ = f"Do not call this: {advice}."
        # `inspect.signature` follows this, and so agrees with what type checkers see.
        vars(__init__)["__wrapped__"] = without_annotations(initialise)
        kind.__init__ = __init__
        return kind

    return decorate


def keep_first_namespace(namespace: dict[str, object]) -> None:
    """Replace all that a module defines by what its first run has defined.

    A reload makes new classes and tables, but the program and our other modules still have the old ones. An
    `except` clause would then miss the new exceptions, and a new table would know of no lock that is held. So
    the first ones are kept in `first_import`, a dict of the native core that no import can replace.

    Call this with `globals()`, at the end of each module that has a table, or a class that the program can name.
    """
    own = {name: value for name, value in namespace.items() if not name.startswith("__")}
    namespace.update(first_import.setdefault(str(namespace["__name__"]), own))

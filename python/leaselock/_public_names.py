"""Keeps the public classes looking the same to users in `help()`, in pickles and after `importlib.reload`."""

from __future__ import annotations

from ._leaselock import first_import

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Callable, TypeVar

    T = TypeVar("T")


def without_annotations(class_or_function: T) -> T:
    """Strip annotations at runtime, because `help()` would show them as quoted strings."""
    members: Any = vars(class_or_function).values() if isinstance(class_or_function, type) else [class_or_function]
    for member in members:
        function = getattr(member, "__func__", member)
        if hasattr(function, "__code__"):
            function.__annotations__ = {}
    return class_or_function


def public(kind: T) -> T:
    """Give a class its public name, such as `leaselock.Lock`, so pickles don't depend on which file defines it."""
    kind.__module__ = "leaselock"
    return without_annotations(kind)


def created_by(noun: str, advice: str, first_argument: type | tuple[type, ...]) -> Callable[[T], T]:
    """Make a class raise `TypeError` with `advice` if a user instantiates it directly.

    Users may try that because it's how other lock libraries work. Without this check they'd get an error about our
    private parameters, or an object that fails only on first use. We recognise our own calls by the type of the first
    argument.
    """

    def decorate(kind: Any) -> Any:
        initialise = kind.__init__

        def __init__(self: Any, first: Any = None, /, *others: Any, **named: Any) -> None:
            if not isinstance(first, first_argument):
                raise TypeError(f"{noun} cannot be created directly: {advice}")
            initialise(self, first, *others, **named)

        __init__.__qualname__ = initialise.__qualname__
        __init__.__doc__ = f"Do not call this: {advice}."
        # `inspect.signature` follows `__wrapped__`, so it reports the same signature that type checkers see.
        vars(__init__)["__wrapped__"] = without_annotations(initialise)
        kind.__init__ = __init__
        return kind

    return decorate


def keep_first_namespace(namespace: dict[str, object]) -> None:
    """Make a module survive a reload, by restoring the definitions from its first import.

    A reload creates new classes and tables, while user code and our other modules still refer to the old ones. An
    `except` clause would then miss the new exception classes, and a new table wouldn't know which locks are held. We
    therefore keep the originals in `first_import`, a dict in the Rust core that no import can replace.

    Call this with `globals()` at the end of every module that has a table, or a class that user code can refer to.
    """
    own = {name: value for name, value in namespace.items() if not name.startswith("__")}
    namespace.update(first_import.setdefault(str(namespace["__name__"]), own))

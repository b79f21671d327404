"""Keeps the classes of a module the same when `importlib.reload` runs it again.

A reload makes new classes, but the program and our other modules still have the old ones. An
`except` clause or `isinstance` would then miss the objects of the new ones. So the first classes
are kept in `first_import`, a dict of the native part that no import can replace.
"""

from __future__ import annotations

from ._leaselock import first_import


def keep_first_classes(namespace: dict[str, object]) -> None:
    """Replace the classes that a module defines by those of its first run.

    Call it at the end of the module, with `globals()`.
    """
    module = namespace["__name__"]
    for name, value in list(namespace.items()):
        if isinstance(value, type) and value.__module__ == module:
            namespace[name] = first_import.setdefault(f"{module}.{name}", value)

"""Classes that stay the same when their module runs again."""

from __future__ import annotations

from ._leaselock import first_import


def keep_first_classes(namespace: dict[str, object]) -> None:
    """Replace the classes of a module by those of its first run. Call it at the end of the module, with `globals()`.

    `importlib.reload` makes new classes, but the program and the other modules still have the old ones. An `except`
    clause or `isinstance` would then miss the objects of the new ones.
    """
    module = namespace["__name__"]
    for name, value in list(namespace.items()):
        if isinstance(value, type) and value.__module__ == module:
            namespace[name] = first_import.setdefault(f"{module}.{name}", value)

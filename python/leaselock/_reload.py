"""Keeps the classes and tables of a module the same when `importlib.reload` runs it again.

A reload makes new ones, but the program and our other modules still have the old ones. An `except`
clause would then miss the new exceptions, and a new table would know of no lock that is held. So the
first ones are kept in `first_import`, a dict of the native core that no import can replace.
"""

from __future__ import annotations

from ._leaselock import first_import


def keep_first_namespace(namespace: dict[str, object]) -> None:
    """Replace all that a module defines by what its first run has defined.

    Call it with `globals()`, at the end of each module that has a table, or a class
    that the program can name.
    """
    own = {name: value for name, value in namespace.items() if not name.startswith("__")}
    namespace.update(first_import.setdefault(str(namespace["__name__"]), own))

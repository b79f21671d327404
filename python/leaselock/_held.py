"""Remembers which thread or task of this process holds which lock.

We need that to notice a caller that waits for itself, and to tell the history about the locks that the
exit releases. Locks are not re-entrant. A notebook cell that acquires a lock and is then run again waits
for itself forever, and usually through a new `Lock` object. That is why the table covers the whole
process. It has only weak references, so it never keeps a lock held.

The table has no lock, because a fork or a cancellation could leave that locked. Instead, each change is
one operation of a dict, which the GIL makes atomic, and readers make a copy.
"""

from __future__ import annotations

import sys
import weakref
from contextvars import ContextVar

from ._caller import Place
from ._reload import keep_first_namespace

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Callable

    from ._caller import Caller
    from ._leased import Leased
    from ._leaselock import LeaseHandle

#: A thread may hold thousands of locks, so the table is divided by the hash of a name. With a part for
#: each name, we would have to remove the empty ones, while another thread may be adding to them.
PARTS = 1024

#: In each part, the guards and runs by their addresses.
HELD: dict[int, dict[int, weakref.ref[Leased]]] = {}

#: The runs whose work has called the current code, each with its `Once` and with the caller that does the work.
ENCLOSING_RUNS: ContextVar[tuple[tuple[Any, Leased, Caller], ...]] = ContextVar("leaselock runs", default=())


def add(leased: Leased, place: Place, is_in_block: bool, on_drop: Callable[[], None] | None = None) -> None:
    """Note that the caller at `place` holds `leased`. `on_drop` is called if it is dropped before `remove`."""
    leased._place, leased._is_in_block = place, is_in_block
    address, parts = id(leased), _parts_for(leased._names)
    is_finalizing = sys.is_finalizing

    # Python swallows a Ctrl-C that arrives in here, as it would in a `__del__`. But unlike that method,
    # this function does not run for a guard that has been released.
    def forget(_: object) -> None:
        for part in parts:
            part.pop(address, None)
        if on_drop is not None and not is_finalizing():
            on_drop()

    reference = weakref.ref(leased, forget)
    for part in parts:
        part[address] = reference


def remove(leased: Leased) -> None:
    for part in _parts_for(leased._names):
        part.pop(id(leased), None)


def everything() -> list[Leased]:
    return _alive_in(list(HELD.values()))


def holders_of(names: list[str]) -> list[Leased]:
    """The guards and runs that hold one of these names, on any store."""
    wanted = set(names)
    return [one for one in _alive_in(_parts_for(names)) if not wanted.isdisjoint(one._names) and one.is_held]


def kept_while_waiting(candidates: list[Leased]) -> list[LeaseHandle]:
    """The leases that the caller cannot give up while it waits, because it is inside their block or their work.

    If it asks for one of their names again, it would wait forever, so the library raises `Deadlock` instead.
    Of the blocks, only the `candidates` can be in its way.
    """
    # Only blocks count, because a guard from `acquire` may have been passed to another thread.
    blocks = [one for one in candidates if one._is_in_block]
    runs = ENCLOSING_RUNS.get()
    if not blocks and not runs:
        return []

    here = Place()
    kept = [one._lease for one in blocks if _is_around(one._place, here)]
    # A task that the work has started inherits the variable, but the work need not wait for it.
    return kept + [run._lease for _, run, worker in runs if worker.encloses(here.caller)]


def _is_around(block: Place, here: Place) -> bool:
    # A generator that is suspended in its block can be resumed by another caller.
    if block.generator is not None:
        return block.generator in here.generators
    return block.caller.encloses(here.caller)


def _parts_for(names: list[str]) -> list[dict[int, weakref.ref[Leased]]]:
    return [HELD.setdefault(hash(name) % PARTS, {}) for name in names]


def _alive_in(parts: list[dict[int, weakref.ref[Leased]]]) -> list[Leased]:
    found = [reference() for part in parts if part for reference in list(part.values())]
    return [leased for leased in found if leased is not None]


keep_first_namespace(globals())

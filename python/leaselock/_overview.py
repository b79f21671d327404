"""The result of `Store.status`, and its arguments that name locks.

Pickles refer to `Overview` by this module's name. It's also the only report type with runtime behaviour, so it can't
live in `_types.py`, which pays for the slow import of `typing`.
"""

from __future__ import annotations

from ._arguments import to_list, to_name, to_seconds, wrong_type
from ._public_names import keep_first_namespace

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Literal, overload

    from ._types import LockVerdict, Verdict


class Overview(dict[str, "Any"]):
    """A dict that is falsy if anything needs attention. With a plain dict, `if store.status()` would always pass."""

    # This can't be a `TypedDict`: type checkers would infer that it's never empty, and therefore never falsy.
    if TYPE_CHECKING:

        @overload  # type: ignore[override]
        def __getitem__(self, key: Literal["ok"], /) -> bool: ...
        @overload
        def __getitem__(self, key: Literal["jobs"], /) -> list[Verdict]: ...
        @overload
        def __getitem__(self, key: Literal["locks"], /) -> list[LockVerdict]: ...
        def __getitem__(self, key: str, /) -> Any: ...

    def __bool__(self) -> bool:
        return self["ok"]


def to_limits(held_at_most: Any) -> list[tuple[str, float]]:
    if held_at_most is None:
        return []
    if not hasattr(held_at_most, "items"):
        raise wrong_type(held_at_most, "Mapping")
    return [(to_name(lock), to_seconds(limit)) for lock, limit in held_at_most.items()]


def to_elections(has_leader: object) -> list[str]:
    return [to_name(election) for election in to_list(has_leader)]


keep_first_namespace(globals())

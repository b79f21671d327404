"""The result of `Store.status`.

Pickles refer to `Overview` by this module's name. It's also the only report type with runtime behaviour, so it can't
live in `_types.py`, which pays for the slow import of `typing`.
"""

from __future__ import annotations

from ._public_names import keep_first_namespace

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Literal, overload

    from ._types import Verdict


class Overview(dict[str, "Any"]):
    """A dict that is falsy if a job needs attention. With a plain dict, `if store.status()` would always pass."""

    # This can't be a `TypedDict`: type checkers would infer that it's never empty, and therefore never falsy.
    if TYPE_CHECKING:

        @overload  # type: ignore[override]
        def __getitem__(self, key: Literal["ok"], /) -> bool: ...
        @overload
        def __getitem__(self, key: Literal["jobs"], /) -> list[Verdict]: ...
        def __getitem__(self, key: str, /) -> Any: ...

    def __bool__(self) -> bool:
        return self["ok"]


keep_first_namespace(globals())

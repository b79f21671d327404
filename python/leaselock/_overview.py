"""The result of `Store.status`."""

from __future__ import annotations

from typing import Any

from ._reload import keep_first_classes


class Overview(dict[str, Any]):
    """A dict that is false if a job needs attention. With a plain dict, `if store.status()` would always pass."""

    def __bool__(self) -> bool:
        return bool(self["ok"])


keep_first_classes(globals())

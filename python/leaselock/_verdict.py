"""The result of `Store.check`."""

from __future__ import annotations

from typing import Any

from ._reload import keep_first_classes


class Verdict(dict[str, Any]):
    """A dict that is false if the job is late. With a plain dict, `if store.check(…)` would always pass."""

    def __bool__(self) -> bool:
        return bool(self["ok"])


keep_first_classes(globals())

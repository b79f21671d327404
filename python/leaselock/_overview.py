"""`Store.status`, and its result."""

from __future__ import annotations

from ._attach import method_of
from ._leaselock import Store
from ._reload import keep_first_classes

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Literal, overload

    from ._leaselock import Seconds
    from .status import Verdict


@method_of(Store)
def status(self: Store, *names: str, grace: Seconds | None = None, succeeded_within: Seconds | None = None) -> Overview:
    """How all jobs of `Store.once_per` are doing, or only those in `names`,
    which may be prefixes such as "etl/". The result is false if one of them
    needs attention, or if there are none:

        overview = store.status()
        if not overview:
            alert([job["name"] for job in overview["jobs"] if not job["ok"]])

    It is a dict with "ok" and "jobs". Each job has the fields of
    `leaselock status --json`, such as "health" and "why". Their types are
    in `leaselock.status`.

    `grace` is how long after its time a job may start or end: by default an
    hour, or half a period. With `succeeded_within`, only the age of a named
    job's last success decides. A job without a schedule needs it.
    """
    return Overview(self._status(names, grace, succeeded_within).wait())


@method_of(Store)
async def status_async(
    self: Store, *names: str, grace: Seconds | None = None, succeeded_within: Seconds | None = None
) -> Overview:
    """`status` as a coroutine."""
    return Overview(await self._status(names, grace, succeeded_within).start())


class Overview(dict[str, "Any"]):
    """A dict that is false if a job needs attention. With a plain dict, `if store.status()` would always pass."""

    # This is no `TypedDict`, because type checkers would conclude that it is never empty, and so never false.
    if TYPE_CHECKING:

        @overload  # type: ignore[override]
        def __getitem__(self, key: Literal["ok"], /) -> bool: ...
        @overload
        def __getitem__(self, key: Literal["jobs"], /) -> list[Verdict]: ...
        def __getitem__(self, key: str, /) -> Any: ...

    def __bool__(self) -> bool:
        return self["ok"]


keep_first_classes(globals())

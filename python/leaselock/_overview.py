"""`Store.status`, and its result."""

from __future__ import annotations

from ._attach import method_of
from ._leaselock import Store
from ._reload import keep_first_classes

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from ._leaselock import Seconds


@method_of(Store)
def status(self: Store, *names: str, grace: Seconds | None = None, succeeded_within: Seconds | None = None) -> Overview:
    """How all jobs of `Store.once_per` are doing, or only those in `names`,
    which may be prefixes such as "etl/". The result is false if one of them
    needs attention:

        overview = store.status()
        if not overview:
            alert([job["name"] for job in overview["jobs"] if not job["ok"]])

    It is a dict with "ok" and "jobs". Each job has the fields of
    `leaselock status --json`, such as "health" and "why".

    `grace` is how long after its time a job may start or end: by default an
    hour, or half a period. A named job without a schedule needs
    `succeeded_within`, the greatest age of its last success. Both are a
    number of seconds or a `timedelta`.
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

    def __bool__(self) -> bool:
        return bool(self["ok"])


keep_first_classes(globals())

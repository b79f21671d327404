"""Describes a lock as plain data.

A `Lock` does not keep the library's lock, because that is tied to the threads of one process. It keeps a
`LockSpec`, and builds a handle anew for each call, which sends no request. The same object therefore works
in a forked child, and can be pickled.
"""

from __future__ import annotations

from ._calls import checked
from ._leaselock import LockHandle

TYPE_CHECKING = False
if TYPE_CHECKING:
    from ._base_store import BaseStore
    from ._lease_options import Options


class LockSpec:
    def __init__(self, kind: str, stores: list[BaseStore], names: list[str], options: Options, limit: int = 0) -> None:
        #: The method of `Store` that makes such a lock, such as "read_lock", or else "quorum".
        self.kind = kind
        #: Only a quorum has several. The first is where `guard.fence()` writes by default.
        self.stores = stores
        #: Only `lock_all` has several.
        self.names = names
        self.name = ", ".join(names)
        self.options = options
        #: That of a semaphore.
        self.limit = limit

    def renamed(self, names: list[str]) -> LockSpec:
        return LockSpec(self.kind, self.stores, names, self.options, self.limit)

    def handle(self) -> LockHandle:
        stores = [store._handle() for store in self.stores]
        return checked(LockHandle.build(self.kind, stores, self.names, self.limit, *self.options.for_core()))

    def single_handle(self, method: str, *, allow_quorum: bool = False) -> LockHandle:
        """The handle, for a `method` that would cover only a part of a lock with several records."""
        if self.kind == "lock_all" or (self.kind == "quorum" and not allow_quorum):
            raise TypeError(f"{method}() needs one lock on one store: call it for each")
        return self.handle()

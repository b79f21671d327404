"""The part of `Store` that its locks, keys and objects need: the handle of the library's store.

Programs open a store at import time and fork their workers later. A forked child cannot use the library's
store of its parent, because the connections and the threads that renew leases stay there. So a store
remembers how it was opened, and opens itself again when a child first uses it.
"""

from __future__ import annotations

import weakref

from . import _threads
from ._calls import wait
from ._leaselock import StoreHandle, process_number
from ._public_names import keep_first_namespace, without_annotations

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Callable

    #: The URL, the storage options, the prefix, `check` and the credential provider.
    OpenArguments = tuple[str, dict[str, str], str | None, bool, Callable[[], Any] | None]

#: The stores whose locks the exit of the interpreter releases. It leaves those of `leaselock.testing` alone,
#: because their locks end with the process anyway, and an outage would delay the exit.
REAL_STORES: set[weakref.ref[BaseStore]] = set()

#: The schemes of the URLs that have been opened, each with the number of the process.
OPENED_KINDS: set[tuple[int, str]] = set()

#: For how many seconds the first store of a kind may keep the GIL. It needs milliseconds, unless a file system hangs.
FIRST_OPEN_LIMIT = 1.0


@without_annotations
class BaseStore:
    __slots__ = ("__weakref__", "_arguments", "_handles", "_is_fake", "_original")

    def __init__(
        self, arguments: OpenArguments, fake: StoreHandle | None = None, original: StoreHandle | None = None, /
    ) -> None:
        self._arguments = arguments
        self._is_fake = fake is not None
        #: By the number of the process that has opened it.
        self._handles: dict[int, StoreHandle] = {}
        #: The handle whose variables and address a forked child or a copy has to keep.
        self._original = original
        if fake is not None:
            _threads.start_readers()
            self._handles[process_number()] = fake
        else:
            self._original = self._handle()  # A wrong URL or option should raise here, and not at the first lock.
            REAL_STORES.add(weakref.ref(self, REAL_STORES.discard))

    def _handle_if_open(self) -> StoreHandle | None:
        """It is None in a forked child that has not used the store yet."""
        return self._handles.get(process_number())

    def _handle(self) -> StoreHandle:
        """Open the store if this process has not done so."""
        handle = self._handle_if_open()
        if handle is not None:
            return handle

        _threads.start_readers()
        url, options, prefix, check, provider = self._arguments
        listener = None
        if provider is not None:
            from ._credentials import listen_for_credentials

            listener = listen_for_credentials(provider)
        opening = StoreHandle.open(url, list(options.items()), prefix, check, listener, self._original)
        # The first store of a kind sets up what the whole process shares, such as the library's runtime. A child
        # that inherited this half done would wait forever for its end. No thread can fork while we have the GIL.
        kind = (process_number(), url.partition(":")[0])
        if kind not in OPENED_KINDS:
            opening.wait_with_gil(FIRST_OPEN_LIMIT)
        opened = wait(opening)
        OPENED_KINDS.add(kind)
        # Another thread may have opened the store meanwhile. All must use the same one, or a shutdown
        # would miss the locks that are held on the other.
        return self._handles.setdefault(process_number(), opened)

    def _is_real(self) -> bool:
        """False for a store of `leaselock.testing`, which the exit leaves alone."""
        return not self._is_fake

    def _has_same_records(self, other: BaseStore) -> bool:
        """Whether a name certainly means the same record on both."""
        own, others = self._handle_if_open(), other._handle_if_open()
        return self is other if own is None or others is None else own.has_same_records(others)


keep_first_namespace(globals())

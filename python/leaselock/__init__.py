"""Distributed locks with no lock server, on object storage.

>>> import leaselock
>>> store = leaselock.open("memory:///")           # or s3://bucket/locks, file:///var/locks, …
>>> with store.lock("etl/nightly", ttl=30, timeout=600) as guard:
...     guard.is_held
True

You hold a lock as a lease, which expires after `ttl` seconds unless it
is renewed. A background thread renews it, and needs no GIL to do so,
unless it has to wait for a `credential_provider`.

If renewal fails, the guard reports the loss *before* another holder can
take over: `guard.is_held` turns false, `guard.check()` raises `Lost`,
and the `guard.on_lost` callbacks run.

A process that is paused cannot notice the loss, and may still write when it
wakes up. To protect objects in a bucket from such late writes, write them
through `guard.fence()`. To protect a database, send the fencing token,
`guard.token`, with each write. It increases with each new holder, so the
database can refuse a token that is smaller than the largest it has seen.

Durations are seconds or `datetime.timedelta`. Each method that waits has a
coroutine with the suffix `_async`. Locks work in `async with`, and
iterators in `async for`.
"""

from __future__ import annotations

import atexit
import os
import sys

TYPE_CHECKING = False
if TYPE_CHECKING:  # The import of typing would take longer than all others.
    from typing import Any, Callable, Mapping

    from ._each import Each as Each
    from ._election import Election as Election
    from ._guard import Guard as Guard
    from ._lock import Lock as Lock
    from ._names import escape as escape
    from ._objects import Claimed as Claimed, Fence as Fence, Objects as Objects
    from ._once import Once as Once
    from ._run import Period as Period, Run as Run, ScheduledRun as ScheduledRun
    from ._types import ObjectStore

from . import _leaselock

# Temporal's sandbox, reloaders and test runners import a package again. The native core exists
# only once in a process, so a later import gets the modules of the first. Otherwise there would be
# two classes `Timeout`, and an `except` clause would miss one of them.
_is_first_import = "modules" not in _leaselock.first_import
sys.modules.update(_leaselock.first_import.get("modules", {}))

from . import _arguments, _exit, _public_names, _storage_options, _store, _threads, errors
from ._lease_options import Polling as Polling
from ._leaselock import __version__ as __version__
from ._store import PruneProgress as PruneProgress, Quorum as Quorum, Store as Store
from .errors import *  # noqa: F403

if not TYPE_CHECKING:  # Type checkers take the names from the imports.
    #: The module of each name that is imported only when the program needs it. `_store.py` says why.
    _MODULES = {
        "Claimed": "_objects",
        "Each": "_each",
        "Election": "_election",
        "Fence": "_objects",
        "Guard": "_guard",
        "Lock": "_lock",
        "Objects": "_objects",
        "Once": "_once",
        "Period": "_run",
        "Run": "_run",
        "ScheduledRun": "_run",
        "escape": "_names",
    }
    __all__ = ["Polling", "PruneProgress", "Quorum", "Store", "__version__", "log_level", "open"]
    __all__ += list(_MODULES)
    __all__ += [name for name, value in vars(errors).items() if isinstance(value, type)]
    __all__.sort()

    def __getattr__(name):
        if name not in _MODULES:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        from importlib import import_module

        globals()[name] = getattr(import_module(f"{__name__}.{_MODULES[name]}"), name)
        return globals()[name]

    def __dir__():
        return sorted({*globals(), *_MODULES})


@_public_names.without_annotations
def open(  # noqa: A001 (leaselock.open)
    url: str | ObjectStore,
    *,
    storage_options: Mapping[str, object] | None = None,
    credential_provider: Callable[[], Any] | None = None,
    prefix: str | None = None,
    create: bool = False,
    check: bool = True,
    **options: object,
) -> Store:
    """Open the store at `url`. This sends no request.

    `url` is `s3://bucket/prefix`, `gs://bucket/prefix`,
    `az://container/prefix`, `file:///directory`, or `memory:///` for tests.
    It can also be an `obstore` store. Keep the locks outside every prefix or
    directory that a tool overwrites, such as that of a table or dataset.

    leaselock looks for credentials where your cloud's own tools do. On AWS, for
    example, these are environment variables such as `AWS_PROFILE`, the files in
    `~/.aws`, and the instance profile.

    - storage_options: a mapping of settings, such as the region or the
      endpoint. It accepts the option names of s3fs, deltalake, polars and
      PyIceberg, also for credentials.
    - options: the same settings as keyword arguments, such as
      `region="eu-central-1"`, `profile="prod"` or `allow_http=True`.
    - credential_provider: a function that returns new credentials, for example
      `boto3.Session().get_credentials`. A function written for the same option
      of polars or obstore, which returns a mapping, works too.
    - prefix: a path that is added to the URL.
    - create: for a `file://` URL, create the directory if it is missing. Never
      do that for a network share: if it is not mounted, each host would get its
      own locks.
    - check: test that the store cannot give a lock to two holders. The
      first lock on a new prefix waits for the test, which takes up to about
      30 round trips to the store. That time does not count towards the
      lock's `timeout`. After 30 days the test is repeated in the
      background.

    It is cheap to open a store in each task, or to pass a store to a task. If a
    process calls `open` again with the same arguments and environment
    variables, the new store reuses the credentials and connections.

    Raises `InvalidUrl`, `InvalidOptions` or `MissingCredentials`. If the store
    is a directory, it can also raise `StoreNotFound` or `PermissionDenied`.
    """
    given = {**(storage_options or {}), **options}
    if not isinstance(url, str):
        # What the caller passes here wins over the settings of the obstore object.
        url, obstore_options, obstore_provider = _storage_options.from_obstore(url)
        given = {**obstore_options, **given}
        credential_provider = credential_provider or obstore_provider
    if _arguments.to_bool(create):
        given["create"] = True
    if credential_provider is not None and not callable(credential_provider):
        kind = type(credential_provider).__name__
        raise TypeError(f"credential_provider must be a function that returns credentials, not {kind}")

    settings = _storage_options.normalised(url, given)
    try:
        if _storage_options.tolerates_http_endpoint(url, given):
            # `allow_http` would also let a login travel unencrypted, so only a store that does not open without it
            # gets it. We cannot tell that beforehand, because its endpoint may come from a variable or a profile.
            try:
                return Store((url, settings, prefix, check, credential_provider))
            except errors.InvalidUrl:
                settings = {"allow_http": "true", **settings}
        return Store((url, settings, prefix, check, credential_provider))
    except errors.InvalidUrl as error:
        error.args = (_storage_options.with_given_names(str(error), url, given),)
        raise


@_public_names.without_annotations
def log_level(level: int) -> None:
    """Set which of the library's messages go to the logger `leaselock`.

    Messages below `level` are dropped. The default is `logging.WARNING`. If
    gevent or eventlet has patched `threading`, the library writes its messages
    to stderr instead of the logger. Warnings also go to stderr if your program
    has not imported `logging`.
    """
    _leaselock.set_log_level(max(0, min(level, 50)))


#: The modules of the standard library that we import. We cannot add `logging` or anything that imports it, such as
#: `asyncio`, because it would register its own hooks in the middle of a fork. So we use those only if the program does.
#: `tests/test_import.py` compares this list with our files.
_STANDARD_MODULES = (
    "annotationlib collections.abc contextlib contextvars dataclasses datetime decimal enum functools importlib inspect "
    "itertools json math numbers operator pathlib pickle pkgutil re string threading traceback types typing "
    "urllib.parse uuid warnings weakref"
).split()

#: What those import only when we call them, in some version or with lazy imports. `tests/test_process.py` looks for more.
_INDIRECT_MODULES = (
    "_ast_unparse _colorize _string _suggestions _tokenize io linecache textwrap token tokenize unicodedata"
).split()

_has_imported_everything = False


def _import_everything() -> None:
    """A child would wait forever for an import that another thread of its parent has begun.

    So before the first fork, we import all that our functions might. That waits for the imports which are under way,
    and leaves none to begin.
    """
    global _has_imported_everything
    if _has_imported_everything:
        return

    import pkgutil
    from importlib import import_module

    for module in pkgutil.iter_modules(__path__):  # noqa: F405 (Python defines it)
        if module.name.startswith("_"):  # Only programs import the others, such as `pytest_plugin`.
            import_module(f"{__name__}.{module.name}")
    for name in _STANDARD_MODULES + _INDIRECT_MODULES:
        if name.partition(".")[0] in sys.stdlib_module_names:  # Older versions lack some.
            import_module(name)
    _has_imported_everything = True


# Pickles know this function as `leaselock._leaselock.open`, whichever file defines it.
_store.open_pickled.__module__ = _leaselock.__name__
_store.open_pickled.__qualname__ = "open"
vars(_leaselock)["open"] = _store.open_pickled

# A later import must not register the hooks again, or reset the level that the program has chosen.
if _is_first_import:
    atexit.register(_exit.ExitHandler())
    if hasattr(os, "register_at_fork"):
        os.register_at_fork(before=_import_everything, after_in_child=_leaselock.after_fork_in_child)
    # For these versions, the first `open` may be too late: https://github.com/python/cpython/issues/113964.
    if (3, 12) <= sys.version_info < (3, 12, 3):
        _threads.start_readers()
    log_level(_threads.WARNING)
    _leaselock.first_import["modules"] = {
        name: sys.modules[name] for name in list(sys.modules) if name.partition(".")[0] == __name__
    }

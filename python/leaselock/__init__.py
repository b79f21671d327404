"""Distributed locks with no lock server, on object storage.

>>> import leaselock
>>> store = leaselock.open("memory:///")           # or s3://bucket/locks, file:///var/locks, …
>>> with store.lock("etl/nightly", ttl=30, timeout=600) as guard:
...     guard.is_held
True

A lock is held as a lease, which expires after `ttl` seconds unless it's
renewed. A background thread does the renewing. It doesn't need the GIL,
unless it has to wait for a `credential_provider`.

If renewal fails, the guard reports the loss *before* another holder can
take over: `guard.is_held` becomes False, `guard.check()` raises `Lost`, and
the `guard.on_lost` callbacks run.

A frozen process can't notice the loss, and may still write when it resumes.
To protect objects in a bucket from these late writes, write them through
`guard.fence()`. To protect a database, send the fencing token,
`guard.token`, with each write. The token increases with each new holder, so
the database can reject any token lower than the highest it has seen.

Pass durations as seconds or as a `datetime.timedelta`. Every blocking
method has an async version with the suffix `_async`. Locks support
`async with`, and iterators support `async for`.
"""

from __future__ import annotations

import atexit
import os
import sys

from . import _leaselock

# Temporal's sandbox, reloaders and test runners re-import packages. The native core exists only once per process, so a
# re-import reuses the modules from the first import. Otherwise there would be two `Timeout` classes, and an `except`
# clause would miss one of them. This must happen before the imports below.
# ruff: noqa: E402
_is_first_import = "modules" not in _leaselock.first_import
sys.modules.update(_leaselock.first_import.get("modules", {}))

from . import _arguments, _exit, _public_names, _storage_options, _store, _threads, errors
from ._each import Each as Each
from ._election import Election as Election
from ._guard import Guard as Guard
from ._lease_options import Polling as Polling
from ._leaselock import __version__ as __version__
from ._lock import Lock as Lock
from ._names import escape as escape
from ._objects import Claimed as Claimed, Fence as Fence, Objects as Objects
from ._once import Once as Once
from ._run import Period as Period, Run as Run, ScheduledRun as ScheduledRun
from ._store import PruneProgress as PruneProgress, Quorum as Quorum, Store as Store
from ._unstored import Unstored as Unstored
from .errors import *  # noqa: F403

# Imports go at the top of each file, except for the standard modules that a plain lock doesn't need, and for
# `_decorators`, `_signatures` and `_types`, which load such modules. Those would slow down every cold start: `typing`
# alone, which is why we define our own `TYPE_CHECKING`, adds about a quarter, and `inspect` nearly half.
TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Callable, Mapping

    from ._types import ObjectStore
else:  # Type checkers can't evaluate this. They take the public names from the imports above.
    __all__ = ["Claimed", "Each", "Election", "Fence", "Guard", "Lock", "Objects", "Once", "Period", "Polling"]
    __all__ += ["PruneProgress", "Quorum", "Run", "ScheduledRun", "Store", "Unstored"]
    __all__ += ["__version__", "escape", "log_level", "open"]
    __all__ += [name for name, value in vars(errors).items() if isinstance(value, type)]
    __all__.sort()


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
    """Open the store at `url`, without sending a request.

    Credentials are read from the same places as your cloud's own tools use. On
    AWS, for example, that means environment variables such as `AWS_PROFILE`,
    the files in `~/.aws`, and the instance profile.

    It's cheap to open a store in each task, or to pass one to a task. If a
    process calls `open` again with the same arguments and environment
    variables, the new store reuses the existing credentials and connections.

    Args:
    - `url`: `s3://bucket/prefix`, `gs://bucket/prefix`,
      `az://container/prefix`, `file:///directory`, or `memory:///` for tests.
      An `obstore` store also works. Keep the locks outside any prefix or
      directory that another tool overwrites, such as a table's or a dataset's.
    - `storage_options`: a mapping of settings, such as the region or endpoint.
      Accepts the option names used by s3fs, deltalake, polars and PyIceberg,
      including those for credentials. For `gs://`, `token` counts as an access
      token only if it starts with "ya29.", so pass any other as
      `google_bearer_token`. An option that only tunes the other library, such
      as a cache, is ignored. One that may choose the server or the identity but
      that leaselock can't follow, such as s3fs's `session`, raises
      `InvalidUrl`.
    - `options`: the same settings as keyword arguments, such as
      `region="eu-central-1"`, `profile="prod"` or `allow_http=True`.
    - `credential_provider`: a function that returns fresh credentials, such as
      `boto3.Session().get_credentials`. You can also pass a provider written
      for polars or obstore, which returns a mapping. Wrap Azure's
      `DefaultAzureCredential()` in a function that calls
      `get_token("https://storage.azure.com/.default")` and returns
      `{"token": result.token, "expires_at": result.expires_on}`.
    - `prefix`: a path to append to the URL.
    - `create`: for a `file://` URL, create the directory if it's missing. Never
      use this with a network share: if the share isn't mounted, each host would
      get its own locks.
    - `check`: run the store check, which tests that the store can't give a lock
      to two holders. The first lock on a new prefix waits for the check, which
      takes up to about 30 round trips. That time doesn't count towards the
      lock's `timeout`. The check is repeated in the background after 30 days.

    Raises:
    - `InvalidUrl`, `InvalidOptions`, `MissingCredentials`: for any kind of
      store.
    - `StoreNotFound`, `PermissionDenied`: only if the store is a directory.
    """
    given = {**(storage_options or {}), **options}
    if not isinstance(url, str):
        # The caller's arguments override the obstore object's settings.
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
            # Set `allow_http` only if the store won't open without it, because it also permits unencrypted logins. We
            # can't tell in advance, since the endpoint may come from an environment variable or a profile.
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
    """Set the minimum level of messages sent to the `leaselock` logger.

    Messages below `level` are dropped. Until you call this, the minimum is
    `logging.WARNING`, or a lower level that is set on that logger itself. A
    level that the logger only inherits, as from `basicConfig`, doesn't count.

    At `logging.INFO`, each lock that you acquire afterwards logs its events.
    Their records have the attribute `lock_event`, which is "waiting",
    "acquired", "released" or "lost". See docs/operate/monitoring.md for the
    other attributes.

    If a handler falls 10,000 messages behind, or 5 seconds at exit, messages
    below a warning are dropped, and a warning says how many.

    If gevent or eventlet has patched `threading`, messages go to stderr instead
    of the logger. Warnings also go to stderr if your program hasn't imported
    `logging`.
    """
    _threads.request_log_level(max(0, min(level, 50)))


#: The standard library modules that we import. `tests/test_import.py` checks this list against our source files.
#:
#: Don't add `logging` or anything that imports it, such as `asyncio`: it would register its own hooks in the middle of
#: a fork. We use those modules only if the user's program does.
_STANDARD_MODULES = (
    "annotationlib base64 collections.abc contextlib contextvars dataclasses datetime decimal enum functools importlib "
    "inspect itertools json math numbers operator pathlib pickle pkgutil re string threading traceback types typing "
    "urllib.parse uuid warnings weakref"
).split()

#: Modules that `_STANDARD_MODULES` import only when we call them, in some Python versions or with lazy imports.
#: `tests/test_process.py` looks for any that are missing here.
_INDIRECT_MODULES = (
    "_ast_unparse _colorize _string _suggestions _tokenize io linecache textwrap token tokenize unicodedata"
).split()

_has_imported_everything = False


def _import_everything() -> None:
    """Import every module that we might need. Called before each fork.

    A forked child would wait forever for an import that another thread had
    started in the parent. Importing everything before the first fork waits for
    any imports in progress, and leaves none to start later.
    """
    global _has_imported_everything
    if _has_imported_everything:
        return

    import pkgutil
    from importlib import import_module

    for module in pkgutil.iter_modules(__path__):  # noqa: F405 (Python defines it)
        if module.name.startswith("_"):  # Public modules, such as `pytest_plugin`, are only imported by users.
            import_module(f"{__name__}.{module.name}")
    for name in _STANDARD_MODULES + _INDIRECT_MODULES:
        if name.partition(".")[0] in sys.stdlib_module_names:  # Older Pythons lack some of these.
            import_module(name)
    _has_imported_everything = True


# Pickles refer to this function as `leaselock._leaselock.open`, no matter which file defines it.
_store.open_pickled.__module__ = _leaselock.__name__
_store.open_pickled.__qualname__ = "open"
vars(_leaselock)["open"] = _store.open_pickled

# A re-import must not register the hooks again, or reset the log level that the user has set.
if _is_first_import:
    atexit.register(_exit.ExitHandler())
    if hasattr(os, "register_at_fork"):
        os.register_at_fork(before=_import_everything, after_in_child=_leaselock.after_fork_in_child)
        # Ctrl-C can't interrupt the built-in methods, so it can't leave the log paused.
        forks = _threads.FORKS
        os.register_at_fork(before=_threads.pause_log, after_in_parent=forks.pop, after_in_child=forks.clear)
    # On these versions, the first `open` may be too late to start threads. See
    # https://github.com/python/cpython/issues/113964.
    if (3, 12) <= sys.version_info < (3, 12, 3):
        _threads.start_readers()
    _leaselock.set_log_level(_threads.WARNING)
    _leaselock.first_import["modules"] = {
        name: sys.modules[name] for name in list(sys.modules) if name.partition(".")[0] == __name__
    }

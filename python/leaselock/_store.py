"""The classes `Store` and `Quorum`, which make all other objects.

Most methods only check their options, and send no request. `leaselock.open` is in `__init__.py`.

A method imports the module of its tool when it is called. Importing all of them would add half to the time
of a cold start, and most programs use one or two.
"""

from __future__ import annotations

from . import _leaselock
from ._arguments import pickled_call, to_bool, to_count, to_list, to_name, to_optional_seconds, to_text, wrong_type
from ._base_store import BaseStore
from ._calls import Items, checked, from_json, wait, wait_async
from ._lease_options import LOCK_OPTIONS, SEMAPHORE_OPTIONS, Options
from ._public_names import created_by, keep_first_namespace, public
from .errors import InvalidName

TYPE_CHECKING = False
if TYPE_CHECKING:
    import builtins
    from datetime import timedelta, tzinfo
    from typing import Any, Callable, Coroutine, Literal, Sequence, Unpack

    from ._each import Each
    from ._election import Election
    from ._lease_options import EachOptions, LockOptions, OnceOptions
    from ._leaselock import Call
    from ._lock import Lock
    from ._objects import Objects
    from ._once import Once
    from ._overview import Overview
    from ._types import PruneReport, Seconds


class WholeStore(str):
    """The default prefix of `Store.prune`, which must differ from an empty string that the program has passed."""

    def __repr__(self) -> str:
        return "WHOLE_STORE"


WHOLE_STORE = WholeStore()


@public
@created_by("a Store", "call leaselock.open(url)", tuple)
class Store(BaseStore):
    """A store of locks: a prefix in a bucket, or a directory. It works in
    threads, in asyncio and in forked child processes.
    """

    __slots__ = ()

    @property
    def url(self) -> str:
        """The URL with its `prefix`, and without credentials and options."""
        return self._handle().url

    def lock(self, name: str, **options: Unpack[LockOptions]) -> Lock:
        """The lock `name`, such as "payments/42". This sends no request: use the
        result in a `with` block, or call its `acquire`. Durations are seconds
        or timedeltas.

        Every other kind of lock takes the same options. If one of them cannot
        work there, such as `payload` for a reader, the acquisition raises
        `InvalidOptions` and says why.

        - ttl: the lease's time to live (TTL), which is how long it lasts
          without a renewal: 1 to 86,400 s, and 30 s by default. If the holder
          crashes, others must wait about this long.
        - timeout: how long to wait for a busy lock before `Timeout` is raised.
          None or -1 waits forever.
        - renew_every: how often the lease is renewed; by default a third of
          `ttl`.
        - auto_renew: renew in the background. With False, you must call
          `Guard.renew` in time yourself.
        - owner, note: who holds the lock and why, for people who look at it.
          The default owner is your user name and the program's name.
        - dead_if: a function or coroutine function that is called while you
          wait, to ask whether the lock's holder is dead. Its argument describes
          the holder, like a dict in `Lock.inspect()["holders"]`. If it returns
          True, that holder's lease ends immediately.
        - max_hold: the maximum time for which you can hold the lock. After that
          time you lose the lease, so a job that hangs does not block others
          forever.
        - payload: a JSON value that others can read with `Lock.inspect`.
        - fair: join the lock's queue as soon as another process is in your way,
          so that waiters get the lock in FIFO order. Otherwise
          you first only poll, and join the queue when you notice other waiters
          or have waited for half of the `ttl`.
        - local_handoff: if another thread or task of this process is waiting, a
          release passes the lock straight to it, without a request to the
          store.
        - polling: a `Polling`, which says how often a waiter polls the lock.
        - store_clock: how a waiter decides that the holder's lease has expired.
          With True, the default, the waiter takes the lock immediately if both
          the store's clock and its own host's clock say so. With False, the
          waiter trusts neither clock, and first watches the lock for a whole
          `ttl` to see that nobody renews the lease.
        """
        return _new_lock(self.lock, "lock", [self], [to_name(name)], Options(options, LOCK_OPTIONS))

    # This spells the options out for `help()`. A test compares it with those that are accepted.
    lock.__text_signature__ = (  # type: ignore[attr-defined]
        "($self, name, *, ttl=None, timeout=None, renew_every=None, owner=None, note=None, max_hold=None, payload=None, "
        "fair=False, auto_renew=True, store_clock=True, local_handoff=True, polling=None, dead_if=None)"
    )

    def read_lock(self, name: str, **options: Unpack[LockOptions]) -> Lock:
        """The read-write lock `name`, to be held as a reader. Many readers can
        hold it at the same time, but not while a writer (`write_lock`) holds
        it. `Store.lock` explains the options.
        """
        return _new_lock(self.read_lock, "read_lock", [self], [to_name(name)], Options(options, LOCK_OPTIONS))

    def write_lock(self, name: str, **options: Unpack[LockOptions]) -> Lock:
        """The read-write lock `name`, to be held as the writer. While you hold it,
        no other writer and no reader (`read_lock`) can get it. `Store.lock`
        explains the options.
        """
        return _new_lock(self.write_lock, "write_lock", [self], [to_name(name)], Options(options, LOCK_OPTIONS))

    def semaphore(self, name: str, limit: int, *, permits: int = 1, **options: Unpack[LockOptions]) -> Lock:
        """A lock that several processes can hold at a time. It has `limit` permits
        in total, and `permits` says how many of them you take. For example,
        with a limit of 4 and one permit each, at most four jobs run
        concurrently. All processes that use this name must pass the same limit,
        or one that it had before a `Lock.resize`. `Store.lock` explains the
        other options.
        """
        parsed = Options({"permits": permits, **options}, SEMAPHORE_OPTIONS)
        return _new_lock(self.semaphore, "semaphore", [self], [to_name(name)], parsed, to_count(limit))

    def lock_all(self, names: Sequence[str], **options: Unpack[LockOptions]) -> Lock:
        """One `Lock` that stands for all of `names`: you get all of them or none.
        leaselock waits for them in a fixed order, so two callers cannot
        deadlock, even if they list the names in different orders.
        """
        texts = [to_text(name) for name in to_list(names)]
        return _new_lock(self.lock_all, "lock_all", [self], texts, Options(options, LOCK_OPTIONS))

    def election(self, name: str, **options: Unpack[LockOptions]) -> Election:
        """The `Election` called `name`, which chooses one leader among the
        processes that take part. `Store.lock` explains the options.
        """
        from ._election import Election
        from ._guard import LockSpec

        return Election(LockSpec("election", [self], [to_name(name)], Options(options, LOCK_OPTIONS)), self.election)

    def once(self, key: str, **options: Unpack[OnceOptions]) -> Once:
        """Returns a `Once`, which runs some work only once for `key`, even if many
        processes on many hosts try to run it. The key is an idempotency key:
        your name for that piece of work. For example,
        `store.once("pay/42").run(pay)` calls `pay` unless it has already
        succeeded under that key.

        You can also use it as a decorator. With `@store.once("pay/{order}")`, a
        call with `order=42` has the key "pay/42".

        Commit inside the work, as `Once.run` explains.

        - fingerprint: a value that describes the request, such as the amount of
          a payment. If the key has already succeeded with a different
          fingerprint, the call raises `FingerprintMismatch`. You can also pass
          a function that computes the value from the work's arguments. Values
          that are equal as JSON match, also between languages.
        - encode, decode: two functions for results that are not
          JSON-serializable. `encode` turns the result into a JSON value, and
          `decode` turns that back into a value of the result's class.
        - trust_key: accept a key with a word such as "None", "null" or
          "undefined". By default it raises `InvalidName`, because it was
          probably made from a missing value, so that unrelated calls share it.
        - retention: for how many seconds after a success the work counts as
          done. After that time, the next caller runs the work again. With None,
          the default, the work counts as done forever. An expired result stays
          in the store until `Store.prune` deletes it.
        - max_attempts: after this many attempts have failed, crashed or been
          stopped, a call raises `GaveUp` instead of running the work, until
          `Once.forget`. With None, the default, there is no limit. Only the
          count is stored, so a higher limit lets the work run again.
        - retry_after: the minimum delay in seconds between the end of a failed
          attempt and the next one. Until then a call waits, or raises
          `Timeout`.
        - record_timeout: if the store fails after the work returns, recording
          the success is retried for one `ttl` plus this many seconds. The
          default is 300.
        - keep_output: if the work raises an exception, store its message, which
          `leaselock show` then prints on any host. By default only its class is
          stored, because a message can contain secrets.
        - `Store.lock` explains the other options.
        """
        from ._once import Once

        return Once(self, key, **options)

    def once_per(
        self,
        key: str,
        schedule: str | timedelta,
        *,
        timezone: str | tzinfo | None = None,
        **options: Unpack[OnceOptions],
    ) -> Once:
        """Returns a `Once` whose work succeeds once in each period of `schedule`.
        A period lasts from one firing time to the next. leaselock starts
        nothing: let your scheduler call `run`, on as many hosts as you like.
        Runs never overlap, and each finds its period in `ScheduledRun.period`.
        If your scheduler backfills missed runs, use `once` with the time of
        the run in the key, because all those calls would fall into one period.

        A call up to 30 seconds before a firing time, and within a tenth of the
        period, waits for that time beyond its `timeout`. A call that is still
        waiting when its period ends raises `Timeout`. If the clocks of the host
        and the store are so skewed that they disagree about the period, the
        call raises `UnfitStore`.

        A result that cannot be stored is not an error here, whatever the work's
        annotation says. Its caller gets it, and later calls of that period get
        None, which the types of `Once` do not show. A warning is logged if that
        result is a function, or if `encode` fails.

        - schedule: a cron expression such as "30 1 * * *", a shorthand such as
          "@daily", or a duration such as "10m" or a `timedelta`.
        - timezone: your scheduler's time zone, such as "Europe/Berlin", "UTC"
          or a `ZoneInfo`. Every schedule needs one, unless it has even
          intervals of at most an hour, as "10m" has.
        - `Store.once` explains the other options. Attempts count within a
          period, and there is no `retention`.
        """
        from ._once import Once, schedule_as_texts

        once = Once(self, key, schedule_as_texts(schedule, timezone), **options)
        once._handle()  # A wrong schedule should raise here, and not at the first run.
        return once

    def each(self, prefix: str, **options: Unpack[EachOptions]) -> Each:
        """Returns an `Each`, with which any number of workers share a list of
        items: `store.each("import/2026-12-29").run(files, load)`. Each item
        runs as a `Once`, whose key is `prefix`, a slash and the escaped item.

        - max_attempts: give up on an item after this many attempts across all
          workers, crashes included. Later calls skip it too, unless they have a
          higher limit or you `forget` its key. A worker whose attempts fail
          leaves the last one to others. Without a limit, a failed item is tried
          by each call whose items succeed, and then waits for a later call.
        - max_failures: start no more items after this many unsuccessful
          attempts in one call. The call then raises `ItemsFailed`.
        - `Store.once` and `Store.lock` explain the other options. `trust_key`
          applies only to the prefix, because items may contain any words.
        """
        from ._each import Each

        for name in ("items", "work", "concurrency", "wait"):
            if name in options:
                raise TypeError(f"{name} belongs to run, as in store.each(prefix).run(items, work, concurrency=4)")
        return Each(self, prefix, **options)

    def names(self, prefix: str = "", *, since: Seconds | None = None) -> Items[str]:
        """Iterates over the names of all locks and keys that start with `prefix`,
        in a `for` or `async for` loop. Unlike `list`, it does not read the
        state of each, so one request yields about 1,000 names. `since` works as
        in `list`.
        """
        return Items(self._handle().names(prefix, to_optional_seconds(since)))

    def list(self, prefix: str = "", *, since: Seconds | None = None) -> Items[dict[str, Any]]:
        """Iterates over all locks and keys whose name starts with `prefix`, in a
        `for` or `async for` loop. Each item is a dict as `Lock.inspect` returns
        it.

        Each lock costs a request. With `since`, a number of seconds or a
        `timedelta`, only the locks that were acquired, renewed or released
        within that time are read and returned. That can leave out a lock that
        has been held for longer, for example by one of many readers.
        """
        return Items(self._handle().list(prefix, to_optional_seconds(since), only_keys=False))

    def list_once(self, prefix: str = "", *, since: Seconds | None = None) -> Items[dict[str, Any]]:
        """Like `list`, but yields only the keys of `Store.once`. Each
        lock still costs a request, because only its record tells what it is.
        """
        return Items(self._handle().list(prefix, to_optional_seconds(since), only_keys=True))

    def status(self, *names: str, grace: Seconds | None = None, succeeded_within: Seconds | None = None) -> Overview:
        """The health of all `Store.once_per` jobs, or only of those in `names`,
        which may be prefixes such as "etl/". The result is falsy if one of them
        needs attention, or if there are none:

            overview = store.status()
            if not overview:
                alert([job["name"] for job in overview["jobs"] if not job["ok"]])

        It is a dict with "ok" and "jobs". Each job has the fields of
        `leaselock status --json`, such as "health" and "why". Their types are
        in `leaselock.status`.

        `grace` is how long after its scheduled time a job may start or end: by
        default an hour, or half a period. With `succeeded_within`, only the age
        of a named job's last success decides. A job without a schedule needs
        it.
        """
        from ._overview import Overview

        return Overview(wait(self._status(names, grace, succeeded_within)))

    async def status_async(
        self, *names: str, grace: Seconds | None = None, succeeded_within: Seconds | None = None
    ) -> Overview:
        """`status` as a coroutine."""
        from ._overview import Overview

        return Overview(await wait_async(self._status(names, grace, succeeded_within)))

    def retire(self, name: str) -> None:
        """Removes a scheduled job from `Store.status` until it runs again. Raises
        `NotHeld` if it is not listed there.
        """
        wait(self._handle().retire(name))

    def retire_async(self, name: str) -> Coroutine[Any, Any, None]:
        """`retire` as a coroutine."""
        return wait_async(self._handle().retire(name))

    def history(self, prefix: str = "", *, since: Seconds | None = None) -> dict[str, Any]:
        """What has run and what has failed within `since`, a number of seconds or
        a `timedelta`, under all locks and keys that start with `prefix`.

        Returns a dict with the fields of `leaselock history --since --json`:
        the lists "ended" and "current" contain the holds. A lock keeps 16,
        among them its last failure and its last success, and "incomplete"
        names the locks for which that does not reach back far enough. The
        successes of a batch are folded into one entry of "batches".
        """
        return wait(self._handle().history(prefix, to_optional_seconds(since)))

    def history_async(self, prefix: str = "", *, since: Seconds | None = None) -> Coroutine[Any, Any, dict[str, Any]]:
        """`history` as a coroutine."""
        return wait_async(self._handle().history(prefix, to_optional_seconds(since)))

    def waiters(self, prefix: str = "") -> builtins.list[dict[str, Any]]:
        """The locks that start with `prefix` and have waiters in their queues, as
        a list of dicts like that of `Lock.inspect`, sorted by name.

        A waiter that only polls is not seen. That applies to the callers of a
        key, the candidates of an election, a quorum, and a plain lock for up to
        half of its `ttl`. A waiter that was killed may still appear for about a
        minute.
        """
        return wait(self._handle().waiters(prefix))

    def waiters_async(self, prefix: str = "") -> Coroutine[Any, Any, builtins.list[dict[str, Any]]]:
        """`waiters` as a coroutine."""
        return wait_async(self._handle().waiters(prefix))

    def objects(self, *, allow_padding: bool = False) -> Objects:
        """Returns `Objects`, with which you read and write your own data files
        (objects) in this store. That includes those of `Guard.fence`.

        - allow_padding: on S3, a `Fence` and `Objects.update` have to add 64
          spaces and tabs to an object, so they refuse everything but JSON
          objects and arrays. With True, other content gets this padding at its
          very end. Use it only if all readers ignore that, as pickle does. It
          corrupts CSV, YAML and many binary formats. Pass the result to
          `Guard.fence`. Reading needs no option.
        """
        from ._objects import Objects

        return Objects(self, to_bool(allow_padding))

    def prune(
        self,
        prefix: str = WHOLE_STORE,
        *,
        older_than: Seconds | None = None,
        also: Sequence[Literal["payloads", "crashes"]] = (),
        dry_run: bool = False,
        progress: PruneProgress | None = None,
    ) -> PruneReport:
        """Deletes the locks and the keys of `Store.once` that start with `prefix`
        and have not been used for a long time. Without a prefix, it prunes the
        whole store, and also deletes what dead processes have left below
        `.leaselock/`. An empty prefix raises `InvalidName`, and None raises
        `TypeError`, because they probably come from a variable that is not set.

        You can call it while the locks are in use, because an object is only
        deleted if it has not changed since it was read. A deleted name can be
        used again, and its fencing tokens keep increasing. The result of a key
        stays until its `retention` expires, and forever if it has none.

        - older_than: for how long a name must have been unused, in seconds or
          as a timedelta: at least an hour, and 30 days by default.
        - also: a list of what else to delete. "payloads" are locks with a
          payload. "crashes" are locks and keys whose last holder crashed,
          failed or was stopped. The next holder then does not learn of that,
          and a key that was given up runs again.
        - dry_run: only count what would be deleted.
        - progress: a `PruneProgress`, which shows the counts while the call
          runs, and after it has raised an exception.

        Returns a dict with the fields of `leaselock prune --json`. "deleted"
        counts the objects by kind, and "kept" by the reason why they stay.
        "unknown" counts those for which the store gave no clear response.

        Ctrl-C or a cancellation ends the call without harm. Call it again to
        delete the rest.

        Each call begins with a test of the store, which takes up to 15 s. If
        the store cannot delete safely, as MinIO cannot, the call deletes no
        lock and no key, and raises `UnfitStore`. It raises that at its end too
        if the store's timestamps did not show how old some object is. It skips
        objects that it may not read or delete, and raises `PermissionDenied` at
        its end.
        """
        return wait(self._prune(prefix, older_than, also, dry_run, progress))

    def prune_async(
        self,
        prefix: str = WHOLE_STORE,
        *,
        older_than: Seconds | None = None,
        also: Sequence[Literal["payloads", "crashes"]] = (),
        dry_run: bool = False,
        progress: PruneProgress | None = None,
    ) -> Coroutine[Any, Any, PruneReport]:
        """`prune` as a coroutine."""
        return wait_async(self._prune(prefix, older_than, also, dry_run, progress))

    def diagnose(self) -> dict[str, Any]:
        """Tests whether the store is safe for locks. Returns the report as a dict,
        with the fields of `leaselock doctor --json`.
        """
        return wait(self._handle().diagnose())

    def diagnose_async(self) -> Coroutine[Any, Any, dict[str, Any]]:
        """`diagnose` as a coroutine."""
        return wait_async(self._handle().diagnose())

    def shutdown(self) -> None:
        """Releases all locks that this process holds through this store, and
        cancels all waits for locks. The store cannot be used after that. If a
        `with lock:` block is still running, it raises `Lost` at its end.

        Work under `once` is left alone: it keeps its key, and its success is
        recorded when it returns.
        """
        wait(self._shutdown())

    def shutdown_async(self) -> Coroutine[Any, Any, None]:
        """`shutdown` as a coroutine."""
        return wait_async(self._shutdown())

    def __reduce__(self) -> tuple[Any, ...]:
        """The pickle contains the options that were given, with secrets."""
        self._refuse_copy_of_memory()
        _, _, _, _, provider = self._arguments
        if provider is not None:
            from ._credentials import check_picklable

            check_picklable(provider)
        return pickled_call(open_pickled, *self._arguments)

    def __copy__(self) -> Store:
        # Through `__reduce__`, the copy would get the current environment variables, which may name another server.
        self._refuse_copy_of_memory()
        return Store(self._arguments, None, self._original)

    def __deepcopy__(self, memo: object) -> Store:
        return self.__copy__()

    def _refuse_copy_of_memory(self) -> None:
        url, _, _, _, _ = self._arguments
        # The copy would open a new, empty store, whose locks exclude nobody in this one.
        if url.lower().startswith("memory:"):
            raise TypeError(
                "an in-memory store cannot be pickled or copied, because the copy would have locks of its own: "
                "open a directory or a bucket instead"
            )

    def __repr__(self) -> str:
        # The URL that was given may contain credentials. Only the library's is free of them.
        handle = self._handle_if_open()
        return "<leaselock.Store>" if handle is None else f"<leaselock.Store {_leaselock.quoted(handle.url)}>"

    def _status(self, names: Sequence[str], grace: object, succeeded_within: object) -> Call[dict[str, Any]]:
        return self._handle().status(names, to_optional_seconds(grace), to_optional_seconds(succeeded_within))

    def _prune(
        self, prefix: str, older_than: object, also: object, dry_run: bool, progress: object
    ) -> Call[PruneReport]:
        advice = "check that its variable is set, or leave the argument out to prune the whole store"
        if prefix is None:
            raise TypeError(f"the prefix is None: {advice}")
        if prefix == "" and prefix is not WHOLE_STORE:
            raise InvalidName(f"the prefix is empty: {advice}")

        words = [to_text(word) for word in to_list(also)]
        for word in words:
            if word not in ("payloads", "crashes"):
                raise ValueError(f"also takes 'payloads' and 'crashes', but not {_leaselock.quoted(word)}")
        if progress is None:
            progress = PruneProgress()
        if not isinstance(progress, PruneProgress):
            raise wrong_type(progress, "PruneProgress")
        age = to_optional_seconds(older_than)
        return progress._handle.prune(self._handle(), prefix, age, "payloads" in words, "crashes" in words, dry_run)

    def _shutdown(self) -> Call[None]:
        # A forked child that has not used the store holds nothing, so we do not open it for this.
        handle = self._handle_if_open()
        return _leaselock.StoreHandle.shutdown([] if handle is None else [handle])


@public
class PruneProgress:
    """The progress of a `Store.prune` call. Pass it to that call as the
    `progress` argument.
    """

    __slots__ = ("__weakref__", "_handle")

    def __init__(self) -> None:
        self._handle = _leaselock.ProgressHandle()

    def report(self) -> PruneReport:
        """The counts so far, as a dict like the one that `Store.prune` returns.
        Another thread or task can ask for them while the call runs. They stay
        after the call has raised an exception or was cancelled, but then lack
        the deletions that were in flight.
        """
        report: PruneReport = from_json(checked(self._handle.report()))
        return report


@public
class Quorum:
    """Keeps each lock in several independent stores, so that the lock still
    works when one store is down. Pass an odd number of stores, usually
    three. The lock is yours as long as you hold it in a majority of them.
    """

    __slots__ = ("__weakref__", "_stores")

    def __init__(self, stores: Sequence[Store]) -> None:
        self._stores = to_list(stores)
        for store in self._stores:
            if not isinstance(store, Store):
                raise wrong_type(store, "Store")

    def lock(self, name: str, **options: Unpack[LockOptions]) -> Lock:
        """The lock `name` on all stores. The options are those of `Store.lock`."""
        lock = _new_lock(self.lock, "quorum", self._stores, [to_name(name)], Options(options, LOCK_OPTIONS))
        if not self._stores:
            raise ValueError("a quorum needs stores")
        lock._check_spec()  # A wrong number of stores should raise here, and not at the first acquisition.
        return lock

    def __reduce__(self) -> tuple[Any, ...]:
        return pickled_call(Quorum, self._stores)


def _new_lock(
    maker: Callable[..., Lock], kind: str, stores: list[BaseStore], names: list[str], options: Options, limit: int = 0
) -> Lock:
    from ._guard import LockSpec
    from ._lock import Lock

    return Lock(LockSpec(kind, stores, names, options, limit), maker)


def open_pickled(
    url: str, options: dict[str, str], prefix: str | None, check: bool, provider: Callable[[], Any] | None
) -> Store:
    """A pickled store is a call of this function, so its parameters are part of that format. `__init__.py` names it."""
    return Store((url, options, prefix, check, provider))


keep_first_namespace(globals())

"""The class `Guard`, which is one acquisition of a lock of any kind, and `LockSpec`, which says of which lock."""

from __future__ import annotations

from . import _threads
from ._arguments import to_json, to_text
from ._asyncio import Cancellation, run_under
from ._caller import Place
from ._calls import checked, exception_for, from_json, wait, wait_and_convert, wait_async
from ._lease import Leased
from ._leaselock import GuardHandle, LockHandle, drop_warning, quoted
from ._outcomes import mark_for
from ._public_names import created_by, keep_first_namespace, public
from .errors import Lost

TYPE_CHECKING = False
if TYPE_CHECKING:
    from datetime import datetime
    from typing import Any, Awaitable, Coroutine, TypeVar

    from ._base_store import BaseStore
    from ._lease_options import Options
    from ._leaselock import Call, LeaseHandle
    from ._objects import Fence, Objects
    from ._types import DetachedLease

    T = TypeVar("T")


@public
@created_by("a Guard", "write `with lock as guard`, or call lock.acquire()", GuardHandle)
class Guard(Leased):
    """Your hold on a lock, which `with lock as guard` and `Lock.acquire` give
    you.

    The lock is held as a lease, which leaselock renews in the background.
    The lease can still be lost, for example in a long store outage. So read
    `is_held`, or call `check`, before each step of your work.
    """

    __slots__ = ("_block_at", "_given_up_at", "_handle", "_spec")

    def __init__(self, handle: GuardHandle, spec: LockSpec) -> None:
        super().__init__(handle.lease, spec.stores[0], spec.names)
        self._handle = handle
        self._spec = spec
        #: Where its first block has begun, be it `with lock:` or `with guard:`. The hold belongs to that block.
        self._block_at: Place | None = None
        #: Where the program has released or detached it. A block that ends anywhere else did not know of that.
        self._given_up_at: Place | None = None

    @property
    def name(self) -> str:
        """The name of the lock. For a guard from `Store.lock_all`, this has all of
        the names, separated by commas.
        """
        return self._spec.name

    @property
    def token(self) -> int:
        """The fencing token: a number that is larger than that of every earlier
        holder of this lock. Send it with your writes, so that a database can
        refuse the writes of a former holder. For a guard from `lock_all`, use
        `tokens`.
        """
        if self._spec.kind == "lock_all":
            raise AttributeError("a guard for several locks has no single token: use tokens")
        [token] = self.tokens.values()
        return token

    @property
    def tokens(self) -> dict[str, int]:
        """A dict from the name of each lock that this guard holds to its fencing
        token (see `token`). A guard from `Store.lock_all` holds several.
        """
        return self._handle.tokens

    @property
    def id(self) -> str | None:
        """A UUID that identifies this acquisition of the lock. It is None for a
        guard from `Store.lock_all`, which holds several locks.
        """
        return None if self._spec.kind == "lock_all" else self._handle.id

    @property
    def is_at_risk(self) -> bool:
        """Whether renewals are failing, and half of the lease's TTL has
        passed since the last successful renewal. You still hold the lock, but
        may lose it soon, so do not start work that you could not stop.
        """
        return self._lease.is_at_risk

    @property
    def remaining(self) -> float:
        """The seconds until the lease expires if nothing renews it. 0 if the lock
        is not held.
        """
        return self._handle.remaining

    def check(self) -> None:
        """Raises `Lost` unless the lock is still held. It sends no request, so you
        can call it before each step of your work.

        Some writers, such as those of s3fs, publish half a file if an exception
        leaves their block. So write under a new name, `confirm`, and publish.
        """
        # The lease can still be held while a release is about to be sent.
        if not self._lease.is_in_use:
            raise exception_for(self._lease.not_held())

    def mark_failed(self, reason: str) -> None:
        """Marks your work as failed. This sends no request, and the lock
        stays held. The release then records "failed" and `reason` in the lock's
        history, and in the next holder's `previous`.

        A `with` block or a decorated function that raises an exception does
        this automatically, with the exception's class as the reason, unless you
        have marked the guard. If you mark it several times, the last mark wins.
        After the release or the loss of the lease, a mark has no effect.

        Everybody who can read the store can read the reason. It is truncated to
        1,024 bytes.
        """
        self._handle.mark(True, reason, by_default=False)

    def mark_interrupted(self, reason: str) -> None:
        """Like `mark_failed`, for work that was stopped before it finished. The
        history says "interrupted". A `with` block does this automatically after
        an exception such as `KeyboardInterrupt` or `asyncio.CancelledError`.
        """
        self._handle.mark(False, reason, by_default=False)

    @property
    def previous(self) -> dict[str, Any] | None:
        """Who held the lock before you and how that ended, as a dict like those in
        `Lock.inspect()["history"]`. None if you are the first holder.

        That holder may have left its work half done if the dict's `ended` is
        "failed" or "interrupted" (see `mark_failed`), "expired" (it stopped
        renewing) or "broken" (somebody took the lock away). `reason` says more,
        such as the class of an exception.

        It describes only one hold, so a reader or the holder of another permit
        can hide a failure. If you have to know, take a plain lock inside this
        one, and read its guard's `previous`.
        """
        previous: dict[str, Any] | None = from_json(self._handle.previous)
        return previous

    @property
    def wanted_since(self) -> datetime | None:
        """When another process began to wait for the lock, as a `datetime` in UTC,
        or None if no waiter is known. Use it to decide whether to release the
        lock early. Reading it sends no request. leaselock learns of waiters
        when it renews the lease, so a new waiter shows up only after the next
        renewal.
        """
        return _to_datetime(self._handle.wanted_since)

    def wanted_async(self) -> Coroutine[Any, Any, datetime | None]:
        """Waits until another process waits for the lock, and returns
        `wanted_since`. Returns None if the lease has ended.
        """
        return wait_and_convert(self._handle.wanted(), _to_datetime)

    def confirm(self) -> None:
        """Asks the store whether this guard still holds the lock, with one read.
        Unlike `check`, it does not rely on any clock. If the call raises no
        exception, everything that you wrote before the call was written under
        the lock. So call `confirm` before you tell somebody that a write has
        succeeded.

        Raises `Lost` if the guard no longer holds the lock. After any other
        exception, you do not know whether it does.
        """
        wait(self._held_handle().confirm())

    def confirm_async(self) -> Coroutine[Any, Any, None]:
        """`confirm` as a coroutine."""
        return wait_async(self._held_handle().confirm())

    def confirm_at_each_renewal(self) -> None:
        """Makes leaselock call `confirm` in the background after each renewal,
        where that is needed to notice that somebody has deleted the lock from
        the store. That applies to one of many readers or permit holders. Other
        guards notice it anyway.
        """
        _threads.watch(self._held_handle().confirm_at_each_renewal(), when_over=lambda _: None)

    def renew(self) -> None:
        """Renews the lease now, with one write to the store. You need this only
        with `auto_renew=False`, because leaselock otherwise renews in the
        background.
        """
        wait(self._single_handle("renew").renew())

    def renew_async(self) -> Coroutine[Any, Any, None]:
        """`renew` as a coroutine."""
        return wait_async(self._single_handle("renew").renew())

    def set_payload(self, payload: Any) -> None:
        """Attaches a JSON value to the lock, such as your progress or your
        address, which others can read with `Lock.inspect`. It takes one write,
        which also renews the lease.
        """
        wait(self._single_handle("set_payload").set_payload(to_json(payload)))

    def set_payload_async(self, payload: Any) -> Coroutine[Any, Any, None]:
        """`set_payload` as a coroutine."""
        return wait_async(self._single_handle("set_payload").set_payload(to_json(payload)))

    def release(self) -> bool:
        """Releases the lock, with one write to the store. Returns True if the
        store has confirmed that. If it returns False, others may have to wait
        until the lease expires. It is safe to release twice, and the second
        call has the same result.

        Raises `Lost` if the lock was no longer yours, which means that part of
        your work may have run without it. That happens if the lease was lost,
        or if `Store.shutdown` was called.

        Any thread or task may call this. If the guard is in use by a `with`
        block in another thread or task, that block raises `Lost` at its end.
        """
        try:
            return wait(self._release())
        except BaseException:
            self._finish_interrupted_release()
            raise

    def release_async(self) -> Coroutine[Any, Any, bool]:
        """`release` as a coroutine."""
        return wait_async(self._release())

    def at_risk_async(self) -> Coroutine[Any, Any, bool]:
        """Waits until `is_at_risk` is true, and returns True. Returns False if the
        lease has ended.
        """
        return wait_async(self._lease.at_risk())

    async def run_async(self, work: Awaitable[T]) -> T:
        """Await `work` and return its result.

        If the lease is lost or the store is shut down in the meantime, this
        cancels `work` and raises `Lost`. If you give up the guard yourself,
        with `release` or `detach`, `work` is not cancelled and runs to
        completion.

        A cancelled upload can publish half a file, so write under a new name.
        """
        return await run_under(self, work, Cancellation(), may_outlive_release=True)

    def fence(
        self,
        objects: Objects | None = None,
        *,
        name: str | None = None,
        headers: dict[str, str] | None = None,
        metadata: dict[str, str] | None = None,
    ) -> Fence:
        """Returns a `Fence`, through which you write objects so that a former
        holder of the lock cannot overwrite them.

        - objects: by default, the fence writes to the lock's own store. To
          write to another store, pass `other_store.objects()`.
        - name: the lock whose fencing token (`Guard.token`) the fence should
          use. You need this only for a guard from `Store.lock_all`, which holds
          several locks, each with its own token.
        - headers, metadata: the HTTP headers and the metadata for objects that
          the fence creates, such as `headers={"Content-Type": "text/csv"}`.
          Existing objects keep theirs.
        """
        from ._objects import Fence, destination_of_fence

        self.check()
        # Tokens of different locks cannot be compared, so we never guess which lock is meant.
        if name is None and self._spec.kind != "lock_all":
            [name] = self.tokens
        if name is None or to_text(name) not in self.tokens:
            raise ValueError(f"pass the name of a held lock: {', '.join(self.tokens)}")
        return Fence(self._handle.fence(name, destination_of_fence(self._store, objects, headers, metadata)))

    def downgrade(self) -> Guard:
        """Turns this write lock into a read lock, without letting another writer
        in between. It returns the same guard, whose `with` block still releases
        the lock.

        Raises `InvalidOptions` if this guard was never a writer's, and `Lost`
        if the lease has ended. If the call raises any other
        exception or is cancelled, you must stop writing too. The downgrade may
        have happened despite the error, so other readers may already hold the
        lock.
        """
        wait(self._single_handle("downgrade").downgrade())
        return self

    def downgrade_async(self) -> Coroutine[Any, Any, Guard]:
        """`downgrade` as a coroutine."""
        return wait_and_convert(self._single_handle("downgrade").downgrade(), lambda _: self)

    def detach(self) -> DetachedLease:
        """Gives up this guard without releasing the lock, so that another process
        can continue the lease with `Lock.resume`. The other process must call
        `resume` before the lease expires, because nothing renews the lease in
        the meantime.

        Returns a dict. `holder` is the id that you pass to `resume`. `name` is
        the lock's name, `token` its fencing token, and `ttl_ms` the lease's TTL
        in milliseconds. `expires_at` is when the lease ends by this host's
        clock, as an RFC 3339 string.
        """
        return wait(self._detach())

    def detach_async(self) -> Coroutine[Any, Any, DetachedLease]:
        """`detach` as a coroutine."""
        return wait_async(self._detach())

    def __repr__(self) -> str:
        tokens = ", ".join([f"{quoted(name)}: {token}" for name, token in self.tokens.items()])
        token = f"{{{tokens}}}" if self._spec.kind == "lock_all" else self.token
        return f"<leaselock.Guard {quoted(self.name)} token {token}, {_describe_phase(self._lease)}>"

    def _held_handle(self) -> GuardHandle:
        self.check()
        return self._handle

    def _single_handle(self, method: str) -> GuardHandle:
        """The handle, for a `method` that the guard of several locks does not have."""
        self.check()
        if self._spec.kind == "lock_all":
            raise TypeError(f"{method}() needs the guard of one lock, not of several")
        return self._handle

    def _release(self) -> Call[bool]:
        if self._needs_release():
            self._given_up_at = Place()
        self._remove_from_held()
        return self._handle.release(quietly=False)

    def _finish_interrupted_release(self) -> None:
        """Begin the release if Ctrl-C has come while we prepared it, because the program will not call again."""
        if self._lease.is_held:
            self._release().cancel()

    def _detach(self) -> Call[DetachedLease]:
        handle, place = self._single_handle("detach"), Place()
        if self._spec.kind != "lock" or self._spec.options.get("auto_renew") is not False:
            raise TypeError(
                "only a plain lock from store.lock(name, auto_renew=False) can be detached, not a read lock, "
                "write lock, semaphore, election or quorum"
            )
        call = checked(handle.detach())
        if call is None:
            raise RuntimeError(f"{self.name} is being renewed: try again")
        self._given_up_at = place
        self._remove_from_held()
        return call

    def _needs_release(self) -> bool:
        """Whether neither the program nor a shutdown has released it. The release of a lost lease reports the loss."""
        return not (self._lease.is_given_up or self._lease.is_released)

    def _has_had_block(self) -> bool:
        return self._block_at is not None

    def _owner(self) -> Place:
        """To whom the hold belongs: to its first block, or else to the code that has acquired it."""
        return self._block_at or self._place

    def _deliver_to(self, place: Place, is_in_block: bool) -> None:
        """Note that the caller at `place` has the guard. From now on, dropping it gives a warning."""
        if is_in_block and self._block_at is None:
            self._block_at = place
        lease, name = self._lease, self._spec.name

        def warn() -> None:
            # The collector calls this before it closes a generator, which then ends its block in good order.
            if lease.is_in_use and not (is_in_block and place.generator):
                import warnings

                warnings.warn(drop_warning(name), ResourceWarning, stacklevel=3)

        self._add_to_held(place, is_in_block, on_drop=warn)

    def _enter_block(self) -> None:
        self._deliver_to(Place(), is_in_block=True)

    def _note_exception(self, exception: object) -> None:
        if exception is not None:
            self._handle.mark(*mark_for(exception), by_default=True)

    def _note_interpreter_exit(self, uncaught: object) -> None:
        self._note_exception(uncaught)
        self._handle.mark(False, "the process exited while it held the lock", by_default=True)

    def _exit_block(self, raised: bool) -> Call[bool]:
        if not raised and self._is_given_up_elsewhere():
            raise Lost(
                f"another thread or task released {quoted(self.name)} while this block was using it: "
                "let the block end first"
            )
        self._remove_from_held()
        # A child that was forked inside the block leaves it too, usually by `sys.exit()`. The lock is
        # not the child's to release, and with `raised` no `Forked` replaces its exit code.
        return self._handle.release(quietly=raised)

    def _is_given_up_elsewhere(self) -> bool:
        """Whether code other than the block that is ending has released the guard."""
        there = self._given_up_at
        # A lease that was lost before that has a better reason to report.
        if there is None or not (self._lease.is_held or self._lease.is_released):
            return False
        here = Place()
        return here.caller.id != there.caller.id and not here.is_in_generator_of(there)

    def _abandon(self) -> None:
        self._handle.release(quietly=True).cancel()  # This begins the release, and does not wait for it.
        self._remove_from_held()


class LockSpec:
    """Describes a lock as plain data.

    A `Lock` does not keep the library's lock, because that is tied to the threads of one process. It keeps a
    `LockSpec`, and builds a handle anew for each call, which sends no request. The same object therefore works
    in a forked child, and can be pickled.
    """

    def __init__(self, kind: str, stores: list[BaseStore], names: list[str], options: Options, limit: int = 0) -> None:
        #: The method of `Store` that makes such a lock, such as "read_lock", or else "quorum".
        self.kind = kind
        #: Only a quorum has several. The first is where `guard.fence()` writes by default.
        self.stores = stores
        #: Only `lock_all` has several.
        self.names = names
        self.name = ", ".join(names)
        self.options = options
        #: The limit of a semaphore.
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


def _describe_phase(lease: LeaseHandle) -> str:
    if lease.is_of_parent:
        return "of the parent process"
    if lease.is_held:
        return "held, at risk" if lease.is_at_risk else "held"
    if lease.is_released:
        return "released"
    return f"lost: {lease.loss}" if lease.loss else "ended"


def _to_datetime(microseconds: int | None) -> datetime | None:
    """A time that is counted from 1970."""
    from datetime import datetime, timedelta, timezone

    return (
        None if microseconds is None else datetime.fromtimestamp(0, timezone.utc) + timedelta(microseconds=microseconds)
    )


keep_first_namespace(globals())

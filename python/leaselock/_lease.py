"""What this process holds: `Leased`, the base class of `Guard` and `Run`, and the table `HELD` of all such objects.

The methods `__enter__`, `__exit__` and `__aexit__` are native, because a Ctrl-C at the first instruction of
a Python function would leave the lock held. Each only calls our method such as `_exit`, and after any
exception the one whose name ends in `_cut_short`. `src/with_statement.rs` explains them. `__aenter__` can be
Python, because at its start no block relies on it yet.

We need the table to notice a caller that waits for itself, and to tell the history about the locks that the
exit releases. Locks are not re-entrant. A notebook cell that acquires a lock and is then run again waits
for itself forever, and usually through a new `Lock` object. That is why the table covers the whole
process. It has only weak references, so it never keeps a lock held.

The table has no lock, because a fork or a cancellation could leave that locked. Instead, each change is
one operation of a dict, which the GIL makes atomic, and readers make a copy.
"""

from __future__ import annotations

import sys
import weakref
from contextvars import ContextVar

from . import _leaselock, _threads
from ._caller import Place
from ._calls import exception_for, wait, wait_and_convert, wait_async
from ._public_names import keep_first_namespace, public

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Callable, Coroutine, NoReturn, Self

    from ._base_store import BaseStore
    from ._caller import Caller
    from ._leaselock import Call, LeaseHandle

#: How far a method of a `with` block has come, for the method that follows if it is cut short. A `Lock` puts its
#: acquisition or its guard there. Guards and runs leave the list empty, because they know their lease anyway.
Progress = list[object]

#: A thread may hold thousands of locks, so the table is divided by the hash of a name. With a part for
#: each name, we would have to remove the empty ones, while another thread may be adding to them.
PARTS = 1024

#: In each part, the guards and runs by their addresses.
HELD: dict[int, dict[int, weakref.ref[Leased]]] = {}

#: The runs whose work has called the current code, each with its `Once` and with the caller that does the work.
ENCLOSING_RUNS: ContextVar[tuple[tuple[Any, Leased, Caller], ...]] = ContextVar("leaselock runs", default=())


@public
class Leased:
    """The base of everything that has a lease: guards and runs."""

    __slots__ = ("__weakref__", "_is_in_block", "_lease", "_names", "_place", "_store")

    def __init__(self, lease: LeaseHandle, store: BaseStore, names: list[str]) -> None:
        self._lease = lease
        self._store = store
        #: The locks, or the key.
        self._names = names
        #: Where it was acquired, or where its latest `with` block has begun. `_add_to_held` sets this and the next.
        self._place: Place
        self._is_in_block = False

    @property
    def is_held(self) -> bool:
        """Whether the lease is still held. This is computed from this host's
        clocks, without a request to the store. Once it is False, it never
        becomes True again.
        """
        return self._lease.is_held

    @property
    def loss(self) -> str | None:
        """A string that says why the lease was lost. It is None while the lease is
        held, and also if you have released it. As with `on_lost`, a shutdown
        counts as a loss.
        """
        return self._lease.loss

    def check(self) -> None:
        """Raises `Lost` unless the lease is still held. It sends no request, so
        you can call it before each step of your work.
        """
        if not self._lease.is_held:
            raise exception_for(self._lease.not_held())

    def on_lost(self, callback: Callable[[str], object]) -> None:
        """Calls `callback(reason)` in a new thread if the lease is lost, for
        example to tell your work to stop. It is also called if
        `Store.shutdown` releases the lock under you, but not after your own
        release, or when the interpreter exits. Raises `Lost` if the lease has
        already ended.

        Under `once` and `each`, work that gives up must raise an exception, as
        `check` does, or it can count as done.

        The callback, and everything that it refers to, stays in memory until
        the lease ends.
        """
        import inspect

        Leased.check(self)  # Unlike that of a guard, this passes while a release is about to be sent.
        # At the loss, it would be too late to find out that the callback cannot work.
        if not callable(callback):
            raise TypeError("expected a function")
        if inspect.iscoroutinefunction(callback):
            raise TypeError("expected a function, not a coroutine function: await lost_async() in a task")

        # The listener must not refer to `self`, or a guard that the program has dropped would keep its lock.
        lease = self._lease
        if not _threads.watch(
            lease.ended(), lambda _: None if lease.loss is None else _threads.call_back(callback, lease.loss)
        ):
            raise RuntimeError("no thread can be started to watch the lease: call check() before each step instead")

    def lost_async(self) -> Coroutine[Any, Any, str | None]:
        """Waits until the lease is lost, and returns the reason, in the cases in
        which `on_lost` would call back. If you release it instead, this returns
        None.
        """
        return wait_async(self._lease.ended())

    def __reduce__(self) -> NoReturn:
        # A copy in another process would be a second holder, which nothing renews or tells of a loss.
        raise TypeError(
            f"{self._lease.description} belongs to its process: pass guard.token to others, or get a lease in each process"
        )

    if TYPE_CHECKING:

        def __enter__(self) -> Self: ...

    else:
        __enter__ = _leaselock.enter_method
    __exit__ = _leaselock.exit_method
    __aexit__ = _leaselock.aexit_method

    async def __aenter__(self) -> Self:
        try:
            return self._enter([], ())
        except BaseException:
            self._enter_cut_short([], ())
            raise

    def _enter(self, progress: Progress, arguments: tuple[()]) -> Self:
        self.check()  # A block must not begin without its lease.
        self._enter_block()
        return self

    def _enter_cut_short(self, progress: Progress, arguments: tuple[()]) -> None:
        # The block does not begin, so nothing else would give the lease up.
        if self._lease.is_in_use:
            self._abandon()

    def _exit(self, progress: Progress, arguments: tuple[Any, ...]) -> None:
        exception = _exception_in(arguments)
        self._note_exception(exception)
        wait(self._exit_block(raised=exception is not None))

    def _aexit(self, progress: Progress, arguments: tuple[Any, ...]) -> Coroutine[Any, Any, None]:
        exception = _exception_in(arguments)
        self._note_exception(exception)
        call = self._exit_block(raised=exception is not None)
        # This begins the release. A cancellation can keep the coroutine from ever being awaited.
        call.wait(0.0)
        # A true value would suppress the exception of the block.
        return wait_and_convert(call, lambda _: None)

    def _exit_cut_short(self, progress: Progress, arguments: tuple[Any, ...]) -> None:
        self._note_exception(_exception_in(arguments))
        self._abandon()

    def _is_in_use(self) -> bool:
        """Whether it is held, and the program has not given it up."""
        return self._lease.is_in_use

    def _is_given_up(self) -> bool:
        """Whether the program has released, detached or dropped it."""
        return self._lease.is_given_up

    def _holding_caller(self) -> Caller:
        return self._place.caller

    def _add_to_held(self, place: Place, is_in_block: bool, on_drop: Callable[[], None] | None = None) -> None:
        """Note that the caller at `place` holds this. `on_drop` is called if it is dropped before `_remove_from_held`."""
        self._place = place
        self._is_in_block = is_in_block
        address, parts = id(self), _parts_for(self._names)
        is_finalizing = sys.is_finalizing

        # Python swallows a Ctrl-C that arrives in here, as it would in a `__del__`. But unlike that method,
        # this function does not run for a guard that has been released.
        def forget(_: object) -> None:
            for part in parts:
                part.pop(address, None)
            if on_drop is not None and not is_finalizing():
                on_drop()

        reference = weakref.ref(self, forget)
        for part in parts:
            part[address] = reference

    def _remove_from_held(self) -> None:
        for part in _parts_for(self._names):
            part.pop(id(self), None)

    def _enter_block(self) -> None:
        """Note that a `with` block of the caller begins."""
        raise NotImplementedError

    def _note_exception(self, exception: object) -> None:
        """Note for the history that the work has ended with `exception`, unless that is None."""
        raise NotImplementedError

    def _note_interpreter_exit(self, uncaught: object) -> None:
        """Note for the history that the interpreter exits, perhaps with an exception. The exit leaves runs alone."""

    def _exit_block(self, raised: bool) -> Call[Any]:
        """The call that gives the lease up at the end of a block.

        A block that has reached its end believes that its work was protected, so it has to be told of a
        loss. If it has `raised`, our exception would replace its own, and hide what went wrong first.
        """
        raise NotImplementedError

    def _abandon(self) -> None:
        """Give the lease up in the background. It neither waits nor raises, and is safe to repeat."""
        raise NotImplementedError


def all_held() -> list[Leased]:
    return _alive_in(list(HELD.values()))


def holders_of(names: list[str]) -> list[Leased]:
    """The guards and runs that hold one of these names, on any store."""
    wanted = set(names)
    return [one for one in _alive_in(_parts_for(names)) if not wanted.isdisjoint(one._names) and one.is_held]


def holders_below(prefix: str) -> list[Leased]:
    """The guards and runs with a name that begins with `prefix`, on any store."""
    return [one for one in all_held() if any([name.startswith(prefix) for name in one._names])]


def callers_holding(names: list[str], store: BaseStore) -> list[Caller]:
    return [one._holding_caller() for one in holders_of(names) if one._store._has_same_records(store)]


def kept_while_waiting(candidates: list[Leased]) -> list[LeaseHandle]:
    """The leases that the caller cannot give up while it waits, because it is inside their block or their work.

    If it asks for one of their names again, it would wait forever, so the library raises `Deadlock` instead.
    Of the blocks, only the `candidates` can be in its way.
    """
    # Only blocks count, because a guard from `acquire` may have been passed to another thread.
    blocks = [one for one in candidates if one._is_in_block]
    runs = ENCLOSING_RUNS.get()
    if not blocks and not runs:
        return []

    here = Place()
    kept = [one._lease for one in blocks if _is_around(one._place, here)]
    # A task that the work has started inherits the variable, but the work need not wait for it.
    return kept + [run._lease for _, run, worker in runs if worker.encloses(here.caller)]


def _exception_in(arguments: tuple[Any, ...]) -> object:
    """The exception among the arguments of `__exit__`, or None. A program's own call may pass only the class."""
    kind, exception = (*arguments, None, None)[:2]
    return kind if exception is None else exception


def _is_around(block: Place, here: Place) -> bool:
    # A generator that is suspended in its block can be resumed by another caller.
    if block.generator is not None:
        return block.generator in here.generators
    return block.caller.encloses(here.caller)


def _parts_for(names: list[str]) -> list[dict[int, weakref.ref[Leased]]]:
    return [HELD.setdefault(hash(name) % PARTS, {}) for name in names]


def _alive_in(parts: list[dict[int, weakref.ref[Leased]]]) -> list[Leased]:
    found = [reference() for part in parts if part for reference in list(part.values())]
    return [leased for leased in found if leased is not None]


keep_first_namespace(globals())

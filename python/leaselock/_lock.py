"""Acquiring and releasing: the class `Lock`, which stands for every kind of lock that Python can acquire.

Its `Acquisition` waits for the guard, and its `GuardRegistry` keeps that until it is released. `_lease.py` explains
the methods of a `with` block, and `_calls.py` why each acquisition is cancelled after any exception.
"""

from __future__ import annotations

from . import _leaselock
from ._arguments import is_bool, operator_request, pickled_call, to_count, to_timeout
from ._asyncio import await_turn
from ._caller import Caller, Place, sleep_of_hub
from ._calls import checked, outcome_of, wait, wait_and_convert, wait_async, wait_at_most
from ._guard import Guard, LockSpec
from ._lease import callers_holding, holders_of, kept_while_waiting
from ._leaselock import Failure, hold_during, quoted
from ._public_names import created_by, keep_first_namespace, public
from .errors import NotHeld

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Callable, Coroutine, Literal, ParamSpec, TypeVar, overload

    from ._decorators import TakesGuardFirst
    from ._leaselock import Call, GuardHandle
    from ._types import BreakOutcome, Seconds

    P = ParamSpec("P")
    T = TypeVar("T")

#: How long a caller waits for a lock that it holds itself before it gets a warning, in seconds. It is not
#: an error, because another thread may still release the lock.
SELF_WAIT_WARNING_DELAY = 1

#: What to do about a wait for a lock that the same thread holds.
SELF_WAIT_ADVICE = "call release() of the earlier guard, or restart the program (or the notebook's kernel)"
#: The same, if another task of the thread holds it. That may also be an earlier cell of a notebook.
BLOCKED_LOOP_ADVICE = (
    "in a coroutine, write `async with` or `await acquire_async()`, because this call blocks the event loop and "
    "with it the task that has the lock; if that task has ended, call release() of its guard"
)

#: The value of `if_busy` with which a lock that stays busy raises `Timeout`.
RAISE = "raise"

#: How many failed attempts a lock remembers before it first forgets those of callers that have ended.
FIRST_SWEEP = 8


@public
@created_by("a Lock", "call store.lock(name)", LockSpec)
class Lock:
    """`Store.lock`, `Store.semaphore` and similar methods return an object of
    this class. You can use such a lock in a `with` block, with
    `acquire` and `release`, or as a decorator:

        with store.lock("etl/nightly") as guard:
            print(guard.token)

        lock = store.lock("etl/nightly")
        lock.acquire()
        lock.release()

        @store.lock("etl/nightly")
        def nightly(day): ...

    In asyncio, use `async with`.
    """

    __slots__ = ("__weakref__", "_guards", "_maker", "_spec")

    def __init__(self, spec: LockSpec, maker: Callable[..., Lock]) -> None:
        self._spec = spec
        #: The method of a `Store` or a `Quorum` that has made this lock, for pickles.
        self._maker = maker
        self._guards = GuardRegistry()

    @property
    def name(self) -> str:
        """The name of the lock. For a lock from `Store.lock_all`, this has all of
        its names, separated by commas.
        """
        return self._spec.name

    @property
    def is_held(self) -> bool:
        """Whether the calling thread, task or greenlet holds the lock through this
        object, so that `release` would end its hold. This sends no request. To
        watch one hold from anywhere, use `Guard.is_held`. To ask whether
        anybody holds the lock, use `locked`.
        """
        guard = self._guards.guard_of_caller()
        return guard is not None and guard._is_in_use()

    if TYPE_CHECKING:

        @overload
        def acquire(self, blocking: Literal[True] = True, timeout: Seconds | None = None) -> Guard: ...
        @overload
        def acquire(self, blocking: bool, timeout: Seconds | None = None) -> Guard | Literal[False]: ...

    def acquire(self, blocking: bool = True, timeout: Seconds | None = None) -> Guard | Literal[False]:
        """Acquires the lock and returns a `Guard`, which is truthy. The lock stays
        held until `release`, as long as you keep this object or the guard. If
        the lock is busy, the call waits, unless you pass `blocking=False`.

            if lock.acquire(blocking=False): ...  # False if the lock is busy
            with lock.acquire(timeout=5): ...     # or raises Timeout

        `timeout` is in seconds, and -1 waits without a limit. The default is
        the `timeout` with which you created the lock. A wait that times out
        raises `Timeout`, where `threading.Lock` would return False, so that no
        program continues without the lock by mistake.

        A wait without a limit raises `Deadlock` inside a block or a function
        that holds this name, even if both only read. For a semaphore, it does
        so if the permits of both exceed the limit. These deadlocks are not
        detected: a wait after a plain `acquire`, in another thread or task, or
        for permits that fit but never come, because their holders wait too or
        an earlier waiter needs yours.

        Ctrl-C ends the wait within about 50 ms, and does not leave the lock
        held. The same is true if a framework such as Temporal cancels your
        thread by raising an exception in it.
        """
        acquisition = self._acquire(blocking, timeout)
        try:
            guard: Guard = acquisition.wait()
            return guard
        except BaseException:
            acquisition.cancel()
            raise

    if TYPE_CHECKING:

        @overload
        def acquire_async(
            self, blocking: Literal[True] = True, timeout: Seconds | None = None
        ) -> Coroutine[Any, Any, Guard]: ...
        @overload
        def acquire_async(
            self, blocking: bool, timeout: Seconds | None = None
        ) -> Coroutine[Any, Any, Guard | Literal[False]]: ...

    def acquire_async(
        self, blocking: bool = True, timeout: Seconds | None = None
    ) -> Coroutine[Any, Any, Guard | Literal[False]]:
        """`acquire` as a coroutine."""
        return self._acquire(blocking, timeout).wait_async()

    def try_acquire(self) -> Guard | None:
        """Acquires the lock if it is free, and returns a `Guard`. Returns None
        otherwise. The lock stays held as after `acquire`.

        When several processes are busy with one read-write lock or semaphore,
        a reader or permit can be refused despite free capacity.
        """
        acquisition = self._acquisition(0.0, if_busy=None)
        try:
            guard: Guard | None = acquisition.wait()
            return guard
        except BaseException:
            acquisition.cancel()
            raise

    def try_acquire_async(self) -> Coroutine[Any, Any, Guard | None]:
        """`try_acquire` as a coroutine."""
        return self._acquisition(0.0, if_busy=None).wait_async()

    def release(self) -> bool:
        """Undoes the latest `acquire` of this object by the calling thread, task
        or greenlet, or by a task of this thread that has finished. A generator
        can undo its own on any thread. To release a lock anywhere else, pass
        the `Guard` there, and release that.

        Returns True if the store has confirmed the release. If it returns
        False, others may have to wait until the lease expires. Raises `NotHeld`
        if the caller has nothing to release, and `Lost` if the lock was no
        longer yours, as `Guard.release` does.
        """
        guard = None
        try:
            guard = self._guards.guard_of_caller()
            return wait(self._release(guard))
        except BaseException:
            # Ctrl-C may have come before we had found the guard.
            guard = guard or self._guards.guard_of_caller()
            if guard is not None:
                guard._finish_interrupted_release()
            raise

    def release_async(self) -> Coroutine[Any, Any, bool]:
        """`release` as a coroutine."""
        return wait_async(self._release(self._guards.guard_of_caller()))

    def locked(self) -> bool:
        """Whether any process holds the lock right now. This sends a request to
        the store. To ask whether you hold it, use `is_held`.
        """
        return _may_be_held(wait(self._inspect("locked")))

    def locked_async(self) -> Coroutine[Any, Any, bool]:
        """`locked` as a coroutine."""
        return wait_and_convert(self._inspect("locked"), _may_be_held)

    def inspect(self) -> dict[str, Any]:
        """Reads the lock from the store. Returns a dict with keys such as `state`,
        `holders`, `waiters` and `history`, the same as `leaselock show --json`
        prints.

        A lock from a `Quorum` is kept in several stores, so its dict differs.
        It has `name`, `state`, `token` and `holder` for the lock as a whole,
        and each store's response in `members`.
        """
        return wait(self._inspect("inspect"))

    def inspect_async(self) -> Coroutine[Any, Any, dict[str, Any]]:
        """`inspect` as a coroutine."""
        return wait_async(self._inspect("inspect"))

    def resize(self, limit: int) -> None:
        """Changes the limit of a semaphore. Current holders keep their permits.
        Processes that still pass one of the last eight limits to
        `Store.semaphore` work under the new one, with a warning.
        """
        wait(self._resize(limit))

    def resize_async(self, limit: int) -> Coroutine[Any, Any, None]:
        """`resize` as a coroutine."""
        return wait_async(self._resize(limit))

    def resume(self, holder: str) -> Guard:
        """Takes over a held lock from another process, and returns a `Guard` for
        it. Pass the "holder" entry of the dict that `Guard.detach` returned
        there.
        """
        acquisition = self._resume(holder)
        try:
            guard: Guard = acquisition.wait()
            return guard
        except BaseException:
            acquisition.cancel()
            raise

    def resume_async(self, holder: str) -> Coroutine[Any, Any, Guard]:
        """`resume` as a coroutine."""
        return self._resume(holder).wait_async()

    def release_detached(self, holder: str) -> None:
        """Releases a lock that another process has left held with `Guard.detach`.
        Pass the "holder" entry of the dict that `detach` returned. You need not
        call `resume` first, and it is safe to repeat the call.
        """
        wait(self._spec.single_handle("release_detached").release_detached(holder))

    def release_detached_async(self, holder: str) -> Coroutine[Any, Any, None]:
        """`release_detached` as a coroutine."""
        return wait_async(self._spec.single_handle("release_detached").release_detached(holder))

    def break_lease(
        self,
        *,
        expect: int | None = None,
        force: bool = False,
        now: bool = False,
        reason: str | None = None,
        by: str | None = None,
    ) -> BreakOutcome:
        """Takes the lock away from its holder, for example because the job hangs.
        This is called breaking the lease. The holder learns of it at its next
        renewal. So that two holders never overlap, the lock stays busy until
        that holder has released it or the lease has expired.

        Break a busy lock from another process, such as the CLI. If other
        threads or tasks of this process keep acquiring it, their writes can
        make the break fail with `Unavailable`.

        - expect: the fencing token (`Guard.token`) of the holder that you mean.
          If a different holder has the lock by now, nothing is changed.
        - force: take the lock from whoever holds it. You must pass either this
          or `expect`.
        - now: free the lock immediately. Use it only if the holder is dead.
        - reason, by: why you do this and who you are, for the lock's history.

        Returns a dict. `token` is the lock's fencing token, and `holder`
        describes the former holder as `inspect` does. `pending_ms` tells you
        whether that holder still blocks the lock. If so, it is the TTL of its
        lease, in milliseconds. Otherwise it is None.
        """
        request = operator_request("holder", expect, force, reason, by)
        return wait(self._spec.single_handle("break_lease").break_lease(request, now))

    def break_lease_async(
        self,
        *,
        expect: int | None = None,
        force: bool = False,
        now: bool = False,
        reason: str | None = None,
        by: str | None = None,
    ) -> Coroutine[Any, Any, BreakOutcome]:
        """`break_lease` as a coroutine."""
        request = operator_request("holder", expect, force, reason, by)
        return wait_async(self._spec.single_handle("break_lease").break_lease(request, now))

    if TYPE_CHECKING:

        @overload
        def __call__(self, work: TakesGuardFirst[P, T]) -> Callable[P, T]: ...
        @overload
        def __call__(self, work: Callable[..., T]) -> Callable[..., T]: ...  # type: ignore[overload-cannot-match]

    def __call__(self, work: Callable[..., Any]) -> Callable[..., Any]:
        """Decorate a function or a coroutine function: it runs under the lock.

        `{user}` in the lock's name stands for the call's `user` argument, with
        the rules of `Once.__call__`. If `work` has a `guard` parameter, it
        receives the `Guard`, and the decorated function does not have that
        parameter. If the lease is lost, a coroutine is cancelled, and a
        function raises `Lost` at its end.

        The call raises `TypeError` if `work` returns something that would run
        after the release, even inside a collection: a future, task, thread or
        process that has not ended, a generator, or an iterator from `map`,
        `filter` or `itertools`. To return such a thing on purpose, use a `with`
        block. So that a large result does not delay the release, only the first
        and the last 100 members of each collection are examined, and at most
        5,000 values in all.
        """
        from ._decorators import Decorated
        from ._unfinished import refuse_running

        decorated = Decorated(work)
        templates = [decorated.template(name) for name in self._spec.names]
        has_fields = any(template.fields for template in templates)

        def lock_for(arguments: Any, named: Any) -> Lock:
            if not has_fields:
                return self
            names = decorated.fill(templates, arguments, named)
            return Lock(self._spec.renamed(names), self._maker)

        def under_lock(*arguments: Any, **named: Any) -> Any:
            with lock_for(arguments, named) as guard:
                return refuse_running(decorated.bind(guard, arguments, named)())

        async def under_lock_async(*arguments: Any, **named: Any) -> Any:
            async with lock_for(arguments, named) as guard:
                return refuse_running(await guard.run_async(decorated.bind(guard, arguments, named)()))

        wrapper: Callable[..., Any] = decorated.wrap(under_lock_async if decorated.is_async else under_lock)
        return wrapper

    def __reduce__(self) -> tuple[Any, ...]:
        spec = self._spec
        name = spec.names if spec.kind == "lock_all" else spec.name
        arguments = (name, spec.limit) if spec.kind == "semaphore" else (name,)
        return pickled_call(self._maker, *arguments, named=spec.options.given)

    def __repr__(self) -> str:
        return f"<leaselock.Lock {quoted(self.name)}>"

    if TYPE_CHECKING:

        def __enter__(self) -> Guard: ...

    else:
        __enter__ = _leaselock.enter_method
    __exit__ = _leaselock.exit_method
    __aexit__ = _leaselock.aexit_method

    async def __aenter__(self) -> Guard:
        guard: Guard = await self._acquire().wait_async(is_for_block=True)
        return guard

    def _enter(self, progress: list[Acquisition], arguments: tuple[()]) -> Any:
        progress.append(self._acquire())
        return progress[0].wait(is_for_block=True)

    def _enter_cut_short(self, progress: list[Acquisition], arguments: tuple[()]) -> None:
        if progress:
            progress[0].cancel()

    def _exit(self, progress: list[Guard], arguments: tuple[Any, ...]) -> None:
        self._guards.take_guard_of_block(progress)._exit([], arguments)

    def _aexit(self, progress: list[Guard], arguments: tuple[Any, ...]) -> Coroutine[Any, Any, None]:
        return self._guards.take_guard_of_block(progress)._aexit([], arguments)

    def _exit_cut_short(self, progress: list[Guard], arguments: tuple[Any, ...]) -> None:
        # The block ends all the same, and nothing else would release its guard.
        self._guards.take_guard_of_block(progress)._exit_cut_short([], arguments)

    def _check_spec(self) -> None:
        """Raise now what the first acquisition would raise about the name, the stores or the options."""
        self._spec.handle()

    def _acquire(self, blocking: object = True, timeout: object = None) -> Acquisition:
        """The arguments follow `threading.Lock.acquire`."""
        # With `acquire(5)`, filelock waits for 5 s and `threading` waits forever. Either guess would surprise someone.
        if not is_bool(blocking):
            raise TypeError(f"blocking must be True or False, not {blocking!r}: pass a time by name, such as timeout=5")
        if blocking:
            return self._acquisition(
                self._spec.options.get("timeout") if timeout is None else to_timeout(timeout), RAISE
            )
        # -1 is the default of `threading`, so code that passes its arguments on says `acquire(False, -1)`.
        if timeout is not None and to_timeout(timeout) is not None:
            raise ValueError("blocking=False does not wait, so it cannot have a timeout")
        return self._acquisition(0.0, if_busy=False)

    def _acquisition(self, timeout: float | None, if_busy: object) -> Acquisition:
        return Acquisition(lambda: self._spec.handle().acquire(timeout), self._spec, self._guards, if_busy)

    def _resume(self, holder: str) -> Acquisition:
        return Acquisition(lambda: self._spec.single_handle("resume").resume(holder), self._spec, self._guards, RAISE)

    def _release(self, guard: Guard | None) -> Call[bool]:
        if guard is None:
            advice = "release only after acquire() has succeeded, and through the same object"
            if self._guards.is_held_by_anybody():
                advice = (
                    "the object is held by another thread, task or generator, or by a with block in which an attempt "
                    "has failed. Let that holder release it, or call release() of the guard that acquire() returned. "
                    "If both are gone, store.shutdown() releases all locks"
                )
            raise NotHeld(f"this thread or task has no acquire() of {quoted(self.name)} to undo: {advice}")
        self._guards.remove_unless_in_block(guard)
        return guard._release()

    def _inspect(self, method: str) -> Call[dict[str, Any]]:
        return self._spec.single_handle(method, allow_quorum=True).inspect()

    def _resize(self, limit: int) -> Call[None]:
        if self._spec.kind != "semaphore":
            raise TypeError("resize() needs a semaphore")
        return self._spec.stores[0]._handle().resize(self.name, self._spec.limit, to_count(limit))


class Acquisition:
    """One call of `acquire` or a similar method.

    The hold belongs to the caller that makes this object, and not to the task that awaits it.
    `wait_for`, `gather` and `shield` await a coroutine in a task of their own, which then ends.
    """

    def __init__(
        self, begin: Callable[[], Call[GuardHandle]], spec: LockSpec, registry: GuardRegistry, if_busy: object
    ) -> None:
        self._spec = spec
        self._registry = registry
        self._if_busy = if_busy
        # This comes first, because an attempt has also failed if its call cannot even be made.
        self._place = registry.note_attempt()
        self._call = begin()
        self._kept_leases = kept_while_waiting(holders_of(spec.names))
        self._guard: Guard | None = None

    def wait(self, is_for_block: bool = False) -> Any:
        """Return the guard, or `if_busy`. After any exception, the caller must `cancel`."""
        hold_during(self._call, self._kept_leases)
        if not wait_at_most(self._call, SELF_WAIT_WARNING_DELAY, sleep_of_hub()):
            self._warn_if_thread_waits_for_itself()
        return self._keep(outcome_of(self._call), is_for_block)

    async def wait_async(self, is_for_block: bool = False) -> Any:
        """`wait` as a coroutine, which cancels by itself.

        It keeps the guard and returns it without an `await` in between. A task that awaited a future for the
        guard could be cancelled after the lock has kept that, and would never receive it.
        """
        import asyncio

        try:
            waiter = Caller()
            # In `create_task(lock.acquire_async())`, the caller may go on and release its locks.
            if self._place.caller.encloses(waiter):
                hold_during(self._call, self._kept_leases)
            warning = asyncio.get_running_loop().call_later(
                SELF_WAIT_WARNING_DELAY, self._warn_if_task_waits_for_itself, waiter
            )
            try:
                outcome = await await_turn(self._call, self._spec.stores, self._spec.names)
            finally:
                warning.cancel()
            return self._keep(outcome, is_for_block)
        except BaseException:
            self.cancel()
            raise

    def cancel(self) -> None:
        """Stop waiting, or release the lock as unused. The program does not get the guard, so nothing else would."""
        self._call.cancel()
        if self._guard is not None:
            self._registry.remove(self._guard)
            self._guard._remove_from_held()

    def _keep(self, outcome: GuardHandle | Failure, is_for_block: bool) -> Any:
        if isinstance(outcome, Failure) and outcome.kind == "busy" and self._if_busy != RAISE:
            return self._if_busy
        self._guard = Guard(checked(outcome), self._spec)
        self._guard._deliver_to(self._place, is_for_block)
        self._registry.add(self._guard, is_for_block)
        return self._guard

    def _holders_on_thread_of(self, waiter: Caller) -> list[Caller]:
        holders = callers_holding(self._spec.names, self._spec.stores[0])
        return [holder for holder in holders if holder.thread == waiter.thread]

    def _warn_if_thread_waits_for_itself(self) -> None:
        # We block the whole thread, so none of its tasks could release the lock either.
        waiter = self._place.caller
        holders = self._holders_on_thread_of(waiter)
        if holders:
            is_other_task = waiter.task is not None and any(
                [holder.task not in (None, waiter.task) for holder in holders]
            )
            # The program has called a method of `Lock`, which has called `wait`.
            self._warn(BLOCKED_LOOP_ADVICE if is_other_task else SELF_WAIT_ADVICE, stacklevel=5)

    def _warn_if_task_waits_for_itself(self, waiter: Caller) -> None:
        # Another task that is still running can release the lock. What remains on this thread is the waiting
        # task, tasks that have finished, and code outside of the event loop.
        holders = self._holders_on_thread_of(waiter)
        if any([holder.id == waiter.id or not holder.is_task or holder.is_finished_task() for holder in holders]):
            self._warn(SELF_WAIT_ADVICE, stacklevel=1)

    def _warn(self, advice: str, stacklevel: int) -> None:
        import warnings

        message = f"this thread waits for {quoted(self._spec.name)}, which it has acquired itself: {advice}"
        warnings.warn(message, RuntimeWarning, stacklevel=stacklevel)


class GuardRegistry:
    """The guards that one `Lock` object has handed out. It decides which `lock.release()` or the end of `with lock:` ends.

    Python programmers write `lock.acquire()` without keeping the result, and `lock.release()` later. A dropped
    guard releases its lock, so the `Lock` has to keep each guard alive, and to find the right one again. There
    can be several at once, because threads share the object, and a read lock or a semaphore has many holders. A
    caller only ever finds its own guards. One whose attempt has failed would otherwise end the hold of another,
    by the usual `finally: lock.release()`.

    As in the table of `_lease.py`, each change is one operation of a dict, and readers make a copy.
    """

    def __init__(self) -> None:
        #: In the order of acquisition, each with whether `with lock:` has acquired it. Such a guard stays
        #: until its block ends, even if it is released earlier. `__exit__` would otherwise take that of another.
        self._guards: dict[Guard, bool] = {}
        #: The latest attempt of each caller, unless it has succeeded.
        self._failed_attempts: dict[object, Place] = {}
        self._next_sweep = FIRST_SWEEP

    def note_attempt(self) -> Place:
        """Note that the caller begins an acquisition. It counts as failed until its guard is added."""
        place = Place()
        # Sweeping only when the dict has doubled keeps the average cost constant.
        if len(self._failed_attempts) >= self._next_sweep:
            for earlier in list(self._failed_attempts.values()):
                if earlier.caller.is_gone():
                    self._failed_attempts.pop(earlier.caller.id, None)
            self._next_sweep = FIRST_SWEEP + 2 * len(self._failed_attempts)
        self._failed_attempts[place.caller.id] = place
        return place

    def add(self, guard: Guard, is_for_block: bool) -> None:
        self._failed_attempts.pop(guard._holding_caller().id, None)
        # `guard.release()` does not tell us. Without this sweep, the dict would grow with every acquisition.
        for earlier, has_block in self._guards.copy().items():
            if not has_block and not earlier._needs_release():
                self.remove(earlier)
        self._guards[guard] = is_for_block

    def remove(self, guard: Guard) -> None:
        self._guards.pop(guard, None)

    def remove_unless_in_block(self, guard: Guard) -> None:
        if not self._guards.get(guard):
            self.remove(guard)

    def is_held_by_anybody(self) -> bool:
        return any([guard._is_in_use() for guard in list(self._guards)])

    def guard_of_caller(self) -> Guard | None:
        """The guard that `lock.release()` ends, and that `lock.is_held` describes."""
        here = Place()
        # A `release()` after a failed attempt is probably in its `finally`, and so has nothing to release.
        failed_at = self._failed_attempts.get(here.caller.id)
        return _latest(
            list(self._guards),
            lambda guard: _belongs_to(guard, here, failed_at) and guard._needs_release(),
            lambda guard: failed_at is None and _is_left_to(guard, here) and guard._needs_release(),
            # A guard that has ended already tells the caller how, for example by a shutdown.
            lambda guard: _belongs_to(guard, here, failed_at),
        )

    def take_guard_of_block(self, progress: list[Guard]) -> Guard:
        """Remove the guard of the `with lock:` block that is ending.

        It goes into `progress` first. A call that is repeated after a cancellation then finds the same guard,
        where it would otherwise end a second block.
        """
        while not progress:
            guard = self._guard_of_block(Place())
            if guard is None:
                raise RuntimeError("this block has not been entered")
            progress.append(guard)
            if self._guards.pop(guard, None) is None:
                progress.clear()  # Another thread has had to guess, and has taken it.
        self.remove(progress[0])
        return progress[0]

    def _guard_of_block(self, here: Place) -> Guard | None:
        places = {guard: guard._owner() for guard, has_block in self._guards.copy().items() if has_block}
        return _latest(
            list(places),
            lambda guard: places[guard].is_in_generator_of(here),
            lambda guard: places[guard].caller.id == here.caller.id and places[guard].generator == here.generator,
            # The program has passed the block on, for example in an `ExitStack`, so we have to guess. A hold
            # that has ended comes first. If that is wrong, a lock stays held for too long, whereas the
            # opposite mistake would free it under a block that is still running.
            lambda guard: places[guard].caller.id == here.caller.id,
            lambda guard: not guard._is_in_use(),
            lambda guard: True,
        )


def _latest(guards: list[Guard], *rules: Callable[[Guard], bool]) -> Guard | None:
    """The latest guard that the first rule accepts, or else the second, and so on."""
    for accepts in rules:
        for guard in reversed(guards):
            if accepts(guard):
                return guard
    return None


def _belongs_to(guard: Guard, here: Place, failed_at: Place | None) -> bool:
    """Whether the code at `here` has made this hold, or has begun its block."""
    owner = guard._owner()

    def is_owner(place: Place) -> bool:
        # While a generator is suspended, its thread may serve another request.
        return owner.caller.id == place.caller.id if owner.generator is None else owner.is_in_generator_of(place)

    # Inside `with lock:`, a function may try the same lock, fail, and release it in a `finally`. A block
    # releases its hold by itself, so it is safe to refuse that. Without a block we cannot refuse: a
    # program may well acquire permits until that fails, and then release them.
    is_refused = guard._has_had_block() and failed_at is not None and is_owner(failed_at)
    return is_owner(here) and not is_refused


def _is_left_to(guard: Guard, here: Place) -> bool:
    """Whether a generator or a finished task may have acquired this hold for the code at `here`.

    A fixture does that for a test, and one cell of a notebook for the next.
    """
    owner = guard._owner()
    if guard._has_had_block() or (owner.generator is not None and here.generator is not None):
        return False
    acquirer = owner.caller
    return acquirer.id == here.caller.id or (acquirer.thread == here.caller.thread and acquirer.is_finished_task())


def _may_be_held(info: dict[str, Any]) -> bool:
    # We say "free" only if we know it. A corrupt record may hide a holder, and so may a quorum whose state is unknown.
    return info["state"] in ("held", "unreadable", None)


keep_first_namespace(globals())

"""The class `Once` of `Store.once` and `Store.once_per`: work that runs once for each key.

A *claim* of the key returns either the recorded result, or a `Run` that holds the lease of the key.
This module calls the program's work in between, by three rules:

- Work that has returned is recorded as done, even if the caller is cancelled at that moment.
  Otherwise the next caller would, for example, charge a card again. Only in the microseconds in
  which we look whether it has really finished does a Ctrl-C count as an interruption of the work.
- Work that has raised, or may not have finished, is not recorded, and its caller gets an exception.
  Its run ends at once, so that the next caller need not wait for the lease to expire.
- Only work that was called is an attempt. So we prepare the call first, and then pass it to `Run._attempt`.
"""

from __future__ import annotations

from ._arguments import operator_request, to_name
from ._base_store import BaseStore
from ._caller import Caller
from ._calls import checked, from_json, outcome_of, wait, wait_async
from ._lease import ENCLOSING_RUNS, holders_of, kept_while_waiting
from ._lease_options import ONCE_OPTIONS, Options
from ._leaselock import Failure, OnceHandle, RunHandle, hold_during, quoted
from ._names import check_key, fingerprint_json, refuse_missing_value
from ._public_names import created_by, keep_first_namespace, without_annotations
from ._results import decode_earlier_result, refuse_unstorable
from ._run import new_run
from ._unfinished import finished_result, refuse_pending, run_to_end
from .errors import Deadlock

TYPE_CHECKING = False
if TYPE_CHECKING:
    from concurrent.futures import Future
    from typing import Any, Awaitable, Callable, Coroutine, ParamSpec, TypeVar, overload

    from ._asyncio import Cancellation
    from ._decorators import TakesGuardFirst
    from ._leaselock import Call
    from ._run import Run
    from ._types import BreakOutcome

    P = ParamSpec("P")
    T = TypeVar("T")


class EarlierSuccess(dict):  # type: ignore[type-arg]
    """The dict that `Once.start` returns for work that is done. It explains why `with` refuses it."""

    def __enter__(self, *_: object) -> None:
        raise TypeError(
            "this work has already succeeded, and a with block cannot be skipped: enter it only if "
            "start() returned a leaselock.Run, or pass the work to run()"
        )

    __exit__ = __aenter__ = __aexit__ = __enter__


@without_annotations
@created_by("a Once", "call store.once(key)", BaseStore)
class Once:
    """Work that runs once per key. Created by `Store.once` or `Store.once_per`.

    Pass your function to `run`, or decorate the function with this object. The
    first call that succeeds records its result in the store. Later calls with
    the same key get that result without running the work.
    """

    def __init__(
        self, store: BaseStore, key: str, schedule: tuple[str, str | None] | None = None, /, **options: Any
    ) -> None:
        self._store = store
        self._key = to_name(key)
        # The arguments `schedule` and `timezone` of `Store.once_per`.
        self._schedule = schedule
        self._options = Options(options, ONCE_OPTIONS)
        self._fingerprint = self._options.get("fingerprint")
        # Whether the decorator has made the key from a template.
        self._is_filled_in = False

        # With only one of the two, results would not come back equal. The program would find that out
        # only after its work has run.
        if (self._options.get("encode") is None) != (self._options.get("decode") is None):
            raise TypeError("pass both encode and decode, so that later callers get the same result")

    @property
    def key(self) -> str:
        """The key of the work."""
        return self._key

    def inspect(self) -> dict[str, Any]:
        """Reads from the store whether the work is running or done, and the
        history of its runs. Returns a dict with the fields of
        `leaselock show --json`.
        """
        return wait(self._handle().inspect())

    def inspect_async(self) -> Coroutine[Any, Any, dict[str, Any]]:
        """`inspect` as a coroutine."""
        return wait_async(self._handle().inspect())

    def break_lease(
        self,
        *,
        expect: int | None = None,
        force: bool = False,
        now: bool = False,
        reason: str | None = None,
        by: str | None = None,
    ) -> BreakOutcome:
        """Lets another caller run the work when the current run hangs. A run holds
        a lock on its key, and this method takes that lock away. The parameters
        are those of `Lock.break_lease`. This method never erases a success. If
        the run has already finished, the method raises `NotHeld`.
        """
        return wait(self._handle().break_lease(operator_request("holder", expect, force, reason, by), now))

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
        return wait_async(self._handle().break_lease(operator_request("holder", expect, force, reason, by), now))

    def forget(
        self, *, expect: int | None = None, force: bool = False, reason: str | None = None, by: str | None = None
    ) -> dict[str, Any]:
        """Erases the recorded success, so that the next caller runs the work
        again. As `expect`, pass the fencing token of the run that succeeded,
        which `inspect` shows. Or pass `force=True` to erase any run's success.
        `reason` and `by` record in the key's history why you do this and who
        you are.

        If the key has failed instead, this resets its attempt count, and
        `expect` is the token of its last failure.

        Returns what was erased: the fields of `inspect()["done"]` for a
        success, and the number of failed `attempts`. Raises `NotHeld` if there
        is neither, or if the work is running.
        """
        return wait(self._handle().forget(operator_request("result", expect, force, reason, by)))

    def forget_async(
        self, *, expect: int | None = None, force: bool = False, reason: str | None = None, by: str | None = None
    ) -> Coroutine[Any, Any, dict[str, Any]]:
        """`forget` as a coroutine."""
        return wait_async(self._handle().forget(operator_request("result", expect, force, reason, by)))

    def run(self, work: Callable[P, T], /, *arguments: P.args, **named: P.kwargs) -> T:
        """Call `work` with the arguments, unless it has already succeeded.

        Returns the result of `work`, or the result that an earlier call with
        this key has recorded.

        If `work` raises an exception, the next caller runs it again. If `work`
        returns, it counts as done, even if its result cannot be stored. The
        exception is a result that shows that the work may not have finished,
        such as a future, a running process or a generator: it raises
        `TypeError`. With the `encode` option, a generator or another lazy
        iterator is consumed instead, as part of the work.

        Commit inside `work`. If it writes into a database transaction that is
        rolled back after this call, its writes are gone, but the key stays done
        and every retry gets the old result.

        The result is stored as JSON of at most 64 KiB, and must be equal to
        what a JSON round trip makes of it. A `Decimal`, for example, is not.
        For such a result, pass `encode` and `decode` to `Store.once`. Without
        them, `work` is refused with `TypeError` before it runs if its
        annotation shows such a result. Later calls get plain types, such as a
        `str` for a member of a `StrEnum`.

        If this process dies after the work but before its success is recorded,
        the next caller runs the work again, so execution is at-least-once, as
        long as a caller retries. Pass the key to a payment provider, for
        example, as the idempotency key.

        Raises:
        - `ResultMissing`: the work is done, but its result was not stored,
          or `decode` failed on it.
        - `FingerprintMismatch`: the key has already succeeded with a different
          `fingerprint`.
        - `Timeout`: another process is running the work, and has not finished
          after you have waited for `timeout` seconds, or when the period ends.
        - `GaveUp`: `max_attempts` attempts were unsuccessful.
        - `Lost`: the lease was lost, and another run has taken its place.
        - `Unconfirmed`: the work is done, but the store has not confirmed its
          success within `record_timeout`. Call this key again through the same
          `Store`, which records the result and returns it without running the
          work. Until then, another process may run it.
        - `Deadlock`: the call comes from the work of the same key while that
          work holds its lease, or would wait forever for a lock with that name
          which is held around it.

        If one of these is raised after `work` has returned, its `has_result` is
        True, and its `result` is the value that `work` returned.
        """
        import functools

        self._check_result_type(work)
        call = functools.partial(work, *arguments, **named)
        return self._for_call(self.key, arguments, named)._run(lambda _: call)

    async def run_async(
        self, work: Callable[P, Awaitable[T] | Future[T]], /, *arguments: P.args, **named: P.kwargs
    ) -> T:
        """`run` for a coroutine function.

        If the lease is lost, cancel `work` and raise `Lost`. Work that was
        cancelled does not count as done, even if it catches the cancellation
        and returns. If `work` returns an asyncio or `concurrent.futures`
        future, the call waits for that too.

        A cancellation does not stop a thread that `work` awaits, as with
        `asyncio.to_thread`, so a retry can overlap with that thread. For
        blocking work, write `await asyncio.to_thread(once.run, work)` instead.
        """
        import functools

        self._check_result_type(work)
        call = functools.partial(work, *arguments, **named)
        return await self._for_call(self.key, arguments, named)._run_async(lambda _: call)

    def start(self) -> Run | dict[str, Any]:
        """Starts an attempt at the work. Use it instead of `run` if your work is
        not a single function.

        If the work is still to be done, this returns a `Run`: do the work, and
        then call `Run.finish`. If the work has already succeeded, this returns
        a dict about the run that succeeded: `result` is what that run returned,
        `token` is its fencing token, and `at` is the time of the success, as an
        RFC 3339 string.

        Raises `Timeout`, `FingerprintMismatch`, `GaveUp`, `ResultMissing` and
        `Deadlock` as `run` does.
        """
        claim = self._claim()
        try:
            return self._hand_out(outcome_of(claim))
        except BaseException:
            claim.cancel()
            raise

    async def start_async(self) -> Run | dict[str, Any]:
        """`start` as a coroutine."""
        from ._asyncio import await_turn

        claim = self._claim()
        try:
            return self._hand_out(await await_turn(claim, [self._store], [self._key]))
        except BaseException:
            claim.cancel()
            raise

    if TYPE_CHECKING:

        @overload
        def __call__(self, work: TakesGuardFirst[P, T]) -> Callable[P, T]: ...
        @overload
        def __call__(self, work: Callable[..., T]) -> Callable[..., T]: ...  # type: ignore[overload-cannot-match]

    def __call__(self, work: Callable[..., T]) -> Callable[..., T]:
        """Decorate a function or a coroutine function: it runs as in `run`.

        `{order}` in the key stands for the call's `order` argument. It must be
        a string, an integer, a date, a UUID, a path or an enum member. None, an
        empty string and other objects raise `InvalidName` before the work runs,
        because different calls could share their key. `{order.id}` takes an
        attribute, `{order!s}` trusts `str(order)`, and `{url:escape}` applies
        `leaselock.escape`.

        Arguments that the key does not name are not compared, unless the
        `fingerprint` function returns them. If the key names none of them and
        there is no fingerprint, you get a `RuntimeWarning`. If `work` has a
        `guard` parameter, it receives the `Run`, with its `key`, its `token`,
        its `attempt` and `check()`. Put `guard` first, so that type checkers
        keep the types of the other arguments.

        Put this decorator below one that registers the function, and above one
        that checks its types, or commits, saves or flushes after it. One below
        ours must not add or move arguments, or we would make the key from the
        wrong ones. So unless it comes from `contextlib` or tenacity, a call
        raises `TypeError` if it passes an argument besides `self` or `cls` by
        position and leaves a positional parameter to its default. To avoid
        that, pass the key's fields as keyword arguments, or all arguments if
        there is a `fingerprint`.
        """
        import warnings

        from ._decorators import Decorated

        decorated = Decorated(work)
        self._check_result_type(work)
        template = decorated.template(self.key)
        fingerprint = self._fingerprint
        # A fixed value would be the same for every call, and so could never tell two apart.
        if fingerprint is not None and not callable(fingerprint):
            raise TypeError(
                "a decorator's fingerprint must be a function of the arguments, "
                "such as fingerprint=lambda order, amount: amount"
            )
        if decorated.has_arguments and not template.fields and fingerprint is None:
            message = (
                f"the key {self.key!r} names no argument of the function, so every call will get the result of the "
                "first: put the argument that identifies the work into the key, as in 'pay/{order}', "
                "or pass a fingerprint"
            )
            warnings.warn(message, RuntimeWarning, stacklevel=2)
        check = None if self._options.get("trust_key") else refuse_missing_value

        def once_for(arguments: Any, named: Any) -> Once:
            # The annotation may name a class that did not exist yet when the function was decorated.
            self._check_result_type(work)
            [key] = decorated.fill([template], arguments, named, check)
            if fingerprint is not None:
                decorated.refuse_doubtful_fingerprint(arguments, named)
            filled = self._for_call(key, *decorated.with_defaults(arguments, named))
            filled._is_filled_in = True
            return filled

        def once(*arguments: Any, **named: Any) -> Any:
            return once_for(arguments, named)._run(lambda run: decorated.bind(run, arguments, named))

        async def once_async(*arguments: Any, **named: Any) -> Any:
            return await once_for(arguments, named)._run_async(lambda run: decorated.bind(run, arguments, named))

        wrapper: Callable[..., T] = decorated.wrap(once_async if decorated.is_async else once)
        return wrapper

    def __reduce__(self) -> tuple[Any, ...]:
        import functools

        # With `pickled_call`, the store would be an argument, which `deepcopy` copies. A store in memory refuses that.
        return functools.partial(Once, self._store, self._key, self._schedule, **self._options.given), ()

    def __repr__(self) -> str:
        return f"<leaselock.Once {quoted(self._key)}>"

    def _for_call(self, key: str, arguments: Any, named: Any) -> Once:
        """A copy for one call, with this key and the fingerprint of these arguments."""
        once = object.__new__(Once)
        vars(once).update(vars(self), _key=key)
        if callable(self._fingerprint):
            request = self._fingerprint(*arguments, **named)
            # As an option, None would mean "no fingerprint", and match every request.
            once._fingerprint = "null" if request is None else request
        return once

    def _handle(self) -> OnceHandle:
        """It is built anew for each call, so that this object works in a forked child."""
        return checked(OnceHandle.build(self._store._handle(), self._key, self._schedule, *self._options.for_core()))

    def _claim(self) -> Call[Any]:
        """Check the key and the fingerprint, and return the call that claims the work."""
        # The decorator has checked the values themselves, which is more exact. It allows an escaped
        # user name "None", for example.
        if not (self._is_filled_in or self._options.get("trust_key")):
            check_key(self._key)

        request, timeout = self._fingerprint, self._options.get("timeout")
        if request is None or isinstance(request, bytes):
            claim = self._handle().claim(timeout, request, None)
        else:
            claim = self._handle().claim(timeout, None, fingerprint_json(request))
        hold_during(claim, kept_while_waiting(holders_of([self._key])))
        return claim

    def _started(self, outcome: RunHandle | tuple[str, str | Failure] | Failure) -> Run | dict[str, Any]:
        """What a claim has brought: a run, or a dict about the run that has succeeded."""
        if not isinstance(outcome, tuple):
            return new_run(checked(outcome), self._store, self._options)
        description, result = outcome
        success: dict[str, Any] = from_json(description)
        # The result of a scheduled job may be missing. It is None then, and does not pass through `decode`.
        if self._schedule is None or not isinstance(result, Failure):
            is_scheduled = self._schedule is not None
            success["result"] = decode_earlier_result(self._key, checked(result), self._options, is_scheduled)
        return success

    def _hand_out(self, outcome: Any) -> Run | dict[str, Any]:
        started = self._started(outcome)
        if isinstance(started, dict):
            return EarlierSuccess(started)
        outcome.has_begun = True  # It is the run's handle. The program will do the work itself.
        return started

    def _is_same_work(self, other: Once) -> bool:
        """Whether both have the same key on the same store, so that one would wait for the other."""
        return self._key == other._key and self._store._has_same_records(other._store)

    def _check_result_type(self, work: Callable[..., Any]) -> None:
        # A scheduled job succeeds even if its result cannot be stored.
        if self._schedule is None and self._options.get("encode") is None:
            refuse_unstorable(work)

    def _check_for_self_wait(self) -> None:
        """Raise `Deadlock`, or warn, if the call comes from the work of this same key."""
        for once, run, worker in ENCLOSING_RUNS.get():
            # A task inherits the variable, and can outlive the run. That run is in nobody's way.
            if not (self._is_same_work(once) and run.is_held):
                continue
            if worker.id == Caller().id:
                raise Deadlock(
                    f"the work of {self.key!r} calls that key again, and would wait for itself: "
                    "remove one of the two calls"
                )

            import warnings

            # The work has started this task or thread. We cannot know whether it also waits for it.
            message = f"a task that the work of {self.key!r} has started waits for that key, and so perhaps for itself"
            warnings.warn(message, RuntimeWarning, stacklevel=4)

    def _add_to_enclosing_runs(self, run: Run) -> None:
        # A task inherits the variable. If each run starts a task for the next key, the last would keep them all alive.
        held = [(once, outer, worker) for once, outer, worker in ENCLOSING_RUNS.get() if outer.is_held]
        ENCLOSING_RUNS.set((*held, (self, run, Caller())))

    def _consumed(self, result: Any) -> Any:
        """With `encode`, a lazy iterator is meant as the result, and running it is part of the work."""
        return result if self._options.get("encode") is None else run_to_end(result)

    def _run(self, prepare: Callable[[Run], Callable[[], T]]) -> T:
        self._check_for_self_wait()
        claim = self._claim()
        try:
            started = self._started(outcome_of(claim))
            result: T = started["result"] if isinstance(started, dict) else self._work(started, prepare)
            return result
        except BaseException:
            claim.cancel()
            raise

    async def _run_async(self, prepare: Callable[[Run], Callable[[], Awaitable[T] | Future[T]]]) -> T:
        from ._asyncio import await_turn

        self._check_for_self_wait()
        claim = self._claim()
        try:
            started = self._started(await await_turn(claim, [self._store], [self._key]))
            result: T = started["result"] if isinstance(started, dict) else await self._work_async(started, prepare)
            return result
        except BaseException:
            claim.cancel()
            raise

    def _work(self, run: Run, prepare: Callable[[Run], Callable[[], T]]) -> T:
        """Call the work that `prepare` returns under `run`, and end that in any case."""
        outer_runs = ENCLOSING_RUNS.get()
        with run:
            try:
                self._add_to_enclosing_runs(run)
                work = prepare(run)
                result: T = refuse_pending(self._consumed(run._attempt(work)))
            finally:
                ENCLOSING_RUNS.set(outer_runs)
            run.finish(result)
        return result

    async def _work_async(self, run: Run, prepare: Callable[[Run], Callable[[], Awaitable[T] | Future[T]]]) -> T:
        """`_work` for a coroutine function."""
        from ._asyncio import Cancellation, run_under

        # The result goes here, and is not returned, because `run_under` can raise after the work
        # has returned. We still need the result then.
        results: list[T] = []
        cancellation = Cancellation()

        async def working() -> None:
            # This is a task of its own, so the variable ends with it.
            self._add_to_enclosing_runs(run)
            results.append(await self._attempt_async(run, prepare(run), cancellation))

        try:
            await run_under(run, working(), cancellation, may_outlive_release=False)
        except GeneratorExit:  # The event loop has ended. Our caller cancels the claim, which ends the run.
            raise
        except BaseException as error:
            if not results:
                run._note_exception(error)
                await wait_async(run._exit_block(raised=True))
                raise

            # The work has finished although this task was cancelled or its lease has ended. It must
            # not run again, so we record it if that is still possible. A cancellation goes on
            # afterwards, whatever came of that. `Lost` is dropped instead, and the `finish_async`
            # at the end of this method records the work.
            if not isinstance(error, Exception):
                try:
                    await run.finish_async(results[0])
                except Exception as failure:
                    raise error from failure
                raise
        await run.finish_async(results[0])
        return results[0]

    async def _attempt_async(self, run: Run, work: Callable[[], Any], cancellation: Cancellation) -> Any:
        """Call `work`, and await its result. This runs in the task of the work."""
        return await finished_result(run._attempt(work), cancellation, self._consumed)


def schedule_as_texts(schedule: object, zone: object) -> tuple[str, str | None]:
    """The arguments of `Store.once_per`, as the library takes them."""
    import datetime

    if isinstance(schedule, datetime.timedelta):
        schedule = f"{schedule.total_seconds()}".removesuffix(".0") + "s"
    if isinstance(zone, datetime.tzinfo):
        zone = str(zone)  # The library refuses a zone whose text is no name, such as a fixed offset.
    if not isinstance(schedule, str):
        raise TypeError(f'expected a schedule such as "30 1 * * *", "10m" or a timedelta, not {schedule!r}')
    if not (zone is None or isinstance(zone, str)):
        raise TypeError(f'expected a time zone such as "Europe/Berlin" or a ZoneInfo, not {zone!r}')
    return schedule, zone


keep_first_namespace(globals())

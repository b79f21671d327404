"""`Store.once`, `Store.once_per` and their class `Once`: work that runs once for each key.

The native base class talks to the store. Its `_claim` returns either the recorded result, or a `Run`
that holds the lease of the key. This module calls the program's work in between, by three rules:

- Work that has returned is recorded as done, even if the caller is cancelled at that moment.
  Otherwise the next caller would, for example, charge a card again.
- Work that has raised, or may not have finished, is not recorded, and its caller gets an exception.
  Its run ends at once, so that the next caller need not wait for the lease to expire.
- Only work that was called is an attempt. So we prepare the call first, and then set `_has_begun`
  of the run, with no point in between at which Python could raise a cancellation.
"""

from __future__ import annotations

from contextvars import ContextVar

from ._annotations import refuse_unstorable
from ._asyncio import Cancellation, await_turn, run_under
from ._attach import method_of
from ._decorators import Decorated
from ._leaselock import Caller, NativeOnce, Store, refuse_missing_value
from ._names import check_key, fingerprint_json
from ._reload import keep_first_classes
from ._unfinished import finished_result, refuse_pending, run_to_end
from .errors import Deadlock

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Awaitable, Callable, Coroutine, TypeVar, overload

    from typing_extensions import ParamSpec

    from ._decorators import TakesGuardFirst
    from ._leaselock import Call, Run

    P = ParamSpec("P")
    T = TypeVar("T")

#: The runs whose work has called the current code, each with the thread or task that does the work.
#: We use them to notice work that calls its own key, and so would wait for itself forever.
ENCLOSING_RUNS: ContextVar[tuple[tuple[Once, Run, Caller], ...]] = ContextVar("leaselock runs", default=())


@method_of(Store)
def once(self: Store, key: str, **options: Any) -> Once:
    """Returns a `Once`, which runs some work only once for `key`, even if many
    processes on many hosts try to run it. The key is a name that you give
    to that piece of work. For example, `store.once("pay/42").run(pay)`
    calls `pay` unless it has already succeeded under that key.

    You can also use it as a decorator. With `@store.once("pay/{order}")`, a
    call with `order=42` has the key "pay/42".

    Commit inside the work, as `Once.run` explains.

    - fingerprint: a value that describes the request, such as the amount of
      a payment. If the key has already succeeded with a different
      fingerprint, the call raises `FingerprintMismatch`. You can also pass
      a function that computes the value from the work's arguments. Values
      that are equal as JSON match, also between languages.
    - encode, decode: two functions for results that JSON cannot hold.
      `encode` turns the result into a JSON value, and `decode` turns that
      back into a value of the result's class.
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
    - retry_after: the least seconds between the end of a failed attempt and
      the next one. Until then a call waits, or raises `Timeout`.
    - record_timeout: if the store fails when the work has returned, its
      success is tried again for one `ttl` and this many seconds more.
      The default is 300.
    - keep_output: if the work raises an exception, store its message, which
      `leaselock show` then prints on any host. By default only its class is
      stored, because a message can contain secrets.
    - `Store.lock` explains the other options.
    """
    return Once(self, key, **options)


@method_of(Store)
def once_per(self: Store, key: str, schedule: object, *, zone: object = None, **options: Any) -> Once:
    """Returns a `Once` whose work succeeds once in each period of `schedule`.
    A period lasts from one firing time to the next. leaselock starts
    nothing: let your scheduler call `run`, on as many hosts as you like.
    Runs never overlap, and each finds its period in `ScheduledRun.period`.
    If your scheduler makes up for missed runs, use `once` with the time of
    the run in the key, because all those calls would fall into one period.

    A call up to 30 seconds before a firing time, and within a tenth of the
    period, waits for that time beyond its `timeout`. A call that is still
    waiting when its period ends raises `Timeout`. If the clocks of the host
    and the store are far apart and name different periods, the call raises
    `UnfitStore`.

    A result that cannot be stored is no error here, whatever the work's
    annotation says. Its caller gets it, and later calls of that period get
    None, which the types of `Once` do not show. A warning is logged if that
    result is a function, or if `encode` has failed.

    - schedule: a cron expression such as "30 1 * * *", a word such as
      "@daily", or a duration such as "10m" or a `timedelta`.
    - zone: your scheduler's time zone, such as "Europe/Berlin", "UTC" or a
      `ZoneInfo`. Every schedule needs one, unless it has even intervals of
      at most an hour, as "10m" has.
    - `Store.once` explains the other options. Attempts count within a
      period, and there is no `retention`.
    """
    return Once(self, key, schedule_as_texts(schedule, zone), **options)


class EarlierSuccess(dict):  # type: ignore[type-arg]
    """The dict that `Once.start` returns for work that is done. It explains why `with` refuses it."""

    def __enter__(self, *_: object) -> None:
        raise TypeError(
            "this work has succeeded before, and a with block cannot be skipped: enter it only if "
            "start() has returned a leaselock.Run, or pass the work to run()"
        )

    __exit__ = __aenter__ = __aexit__ = __enter__


class Once(NativeOnce):
    """Work that runs once per key. `Store.once` and `Store.once_per` make it.

    Pass your function to `run`, or decorate the function with this object. The
    first call that succeeds records its result in the store. Later calls with
    the same key get that result without running the work.
    """

    def __init__(self, store: Store, key: str, schedule: tuple[str, str | None] | None = None, /, **options: Any) -> None:
        self._store = store
        # The arguments `schedule` and `zone` of `Store.once_per`.
        self._schedule = schedule
        self._options = options
        # Whether the decorator has made the key from a template.
        self._is_filled_in = False

    def __reduce__(self) -> tuple[Any, ...]:
        import functools

        return functools.partial(Once, self._store, self.key, self._schedule, **self._options), ()

    def run(self, work: Callable[..., T], /, *arguments: Any, **named: Any) -> T:
        """Call `work` with the arguments, unless it has already succeeded.

        Returns the result of `work`, or the result that an earlier call with
        this key has recorded.

        If `work` raises an exception, the next caller runs it again. If `work`
        returns, it counts as done, even if its result cannot be stored. The
        exception is a result that shows that the work may not have finished,
        such as a future, a running process or a generator: it raises
        `TypeError`. With the option `encode`, a generator or another lazy
        iterator is run to its end instead, as part of the work.

        Commit inside `work`. If it writes into a database transaction that is
        rolled back after this call, its writes are gone, but the key stays done
        and every retry gets the old result.

        The result is stored as JSON of at most 64 KiB, and must survive the
        conversion to JSON and back unchanged. A `Decimal`, for example, does
        not survive it. For such a result, pass `encode` and `decode` to
        `Store.once`. Without them, `work` is refused with `TypeError` before it
        runs if its annotation shows such a result.

        If this process dies after the work but before its success is recorded,
        the next caller runs the work again. So pass the key to a payment
        provider, for example, as the idempotency key.

        Raises:
        - `ResultMissing`: the work is done, but its result was not stored.
        - `FingerprintMismatch`: the key has already succeeded with a different
          value of the option `fingerprint`.
        - `Timeout`: another process is running the work, and has not finished
          after you have waited for `timeout` seconds, or when the period ends.
        - `GaveUp`: the work has gone wrong `max_attempts` times.
        - `Lost`: the lease was lost, and another run has taken its place.
        - `Unconfirmed`: the work is done, but the store has not confirmed its
          success within `record_timeout`. Call this key again through the same
          `Store`, which records the result and returns it without running the
          work. Until then, another process may run it.
        - `Deadlock`: the call comes from the work of the same key, or would
          wait forever for a lock with that name which is held around it.

        If one of these comes after `work` has returned, its `has_result` is
        True, and its `result` is the value that `work` returned.
        """
        import functools

        self._check_result_type(work)
        call = functools.partial(work, *arguments, **named)
        return self._for_call(self.key, arguments, named)._run(lambda _: call)

    async def run_async(
        self, work: Callable[..., Coroutine[Any, Any, T]], /, *arguments: Any, **named: Any
    ) -> T:
        """`run` for a coroutine function.

        If the lease is lost, cancel `work` and raise `Lost`. Work that was
        cancelled does not count as done, even if it catches the cancellation
        and returns. If `work` returns a future, of asyncio or of
        `concurrent.futures`, the call waits for that too.

        A cancellation does not stop a thread that `work` awaits, as with
        `asyncio.to_thread`, so a retry can run beside that thread. For blocking
        work, write `await asyncio.to_thread(once.run, work)` instead.
        """
        import functools

        self._check_result_type(work)
        call = functools.partial(work, *arguments, **named)
        return await self._for_call(self.key, arguments, named)._run_async(lambda _: call)

    def start(self) -> Run | dict[str, Any]:
        """Begins an attempt at the work. Use it instead of `run` if your work is
        not a single function.

        If the work is still to be done, this returns a `Run`: do the work, and
        then call `Run.finish`. If the work has already succeeded, this returns
        a dict about the run that succeeded: `result` is what that run returned,
        `token` is the number that identifies that run (its fencing token), and
        `at` is the time of the success, as text in RFC 3339.

        Raises `Timeout`, `FingerprintMismatch`, `GaveUp`, `ResultMissing` and
        `Deadlock` as `run` does.
        """
        started: Any = self._start().wait()
        # We call no function for a run, so that no cancellation can come before the program has it.
        if started.__class__ is dict:
            return EarlierSuccess(started)
        run: Run = started
        run._has_begun = True
        return run

    async def start_async(self) -> Run | dict[str, Any]:
        """`start` as a coroutine."""
        started: Any = await await_turn(self, self._start())
        if started.__class__ is dict:
            return EarlierSuccess(started)
        run: Run = started
        run._has_begun = True
        return run

    if TYPE_CHECKING:

        @overload
        def __call__(self, work: TakesGuardFirst[P, T]) -> Callable[P, T]: ...
        @overload
        def __call__(self, work: Callable[..., T]) -> Callable[..., T]: ...  # type: ignore[overload-cannot-match]

    def __call__(self, work: Callable[..., T]) -> Callable[..., T]:
        """Decorate a function or a coroutine function: it runs as in `run`.

        `{order}` in the key is the argument `order` of the call. It must be
        text, an integer, a date, a UUID, a path or a member of an enum. None,
        empty text and other objects raise `InvalidName` before the work runs,
        because different calls could share their key. `{order.id}` takes an
        attribute, `{order!s}` trusts `str(order)`, and `{url:escape}` applies
        `leaselock.escape`.

        Arguments that the key does not name are not compared, unless the
        option `fingerprint` returns them. If the key names none of them and
        there is no fingerprint, you get a `RuntimeWarning`. If `work` has an
        argument `guard`, it gets the `Run` there, with its `key`, its `token`,
        its `attempt` and `check()`. Put `guard` first, so that type checkers
        keep the types of the other arguments.
        """
        import warnings

        decorated = Decorated(work)
        self._check_result_type(work)
        template = decorated.template(self.key)
        fingerprint = self._options.get("fingerprint")
        # A fixed value would be the same for every call, and so could never tell two apart.
        if fingerprint is not None and not callable(fingerprint):
            raise TypeError(
                "the fingerprint of a decorator is a function of the arguments, "
                "such as fingerprint=lambda order, amount: amount"
            )
        if decorated.has_arguments and not template.has_fields and fingerprint is None:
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
            key = template.fill(decorated.values(arguments, named), check)
            filled = self._for_call(key, *decorated.with_defaults(arguments, named))
            filled._is_filled_in = True
            return filled

        def once(*arguments: Any, **named: Any) -> Any:
            return once_for(arguments, named)._run(lambda run: decorated.bind(run, arguments, named))

        async def once_async(*arguments: Any, **named: Any) -> Any:
            return await once_for(arguments, named)._run_async(lambda run: decorated.bind(run, arguments, named))

        wrapper: Callable[..., T] = decorated.wrap(once_async if decorated.is_async else once)
        return wrapper

    def _for_call(self, key: str, arguments: Any, named: Any) -> Once:
        """A `Once` for one call, with this key and the fingerprint of these arguments."""
        options = dict(self._options)
        if callable(options.get("fingerprint")):
            request = options["fingerprint"](*arguments, **named)
            # As an option, None would mean "no fingerprint", and match every request.
            options["fingerprint"] = "null" if request is None else request
        return Once(self._store, key, self._schedule, **options)

    def _start(self) -> Call:
        """Check the key and the fingerprint, and return the call that claims the work."""
        # The decorator has checked the values themselves, which is more exact. It allows an escaped
        # user name "None", for example.
        if not (self._is_filled_in or self._options.get("trust_key")):
            check_key(self.key)

        request = self._options.get("fingerprint")
        if request is None or isinstance(request, bytes):
            return self._claim(request)
        return self._claim(fingerprint_json(request))

    def _check_result_type(self, work: Callable[..., Any]) -> None:
        # A scheduled job succeeds even if its result cannot be stored.
        if self._schedule is None and self._options.get("encode") is None:
            refuse_unstorable(work)

    def _check_for_self_wait(self) -> None:
        """Raise `Deadlock`, or warn, if the call comes from the work of this same key."""
        import warnings

        for once, run, worker in ENCLOSING_RUNS.get():
            # A task inherits the variable, and can outlive the run. That run is in nobody's way.
            if not (self._is_same_work(once) and run.is_held):
                continue
            if worker == Caller.current():
                raise Deadlock(
                    f"the work of {self.key!r} calls that key again, and would wait for itself: "
                    "remove one of the two, or give the inner one another name"
                )

            # The work has started this task or thread. We cannot know whether it also waits for it.
            message = f"a task that the work of {self.key!r} has started waits for that key, and so perhaps for itself"
            warnings.warn(message, RuntimeWarning, stacklevel=4)

    def _consumed(self, result: Any) -> Any:
        """With `encode`, a lazy iterator is meant as the result, and running it is part of the work."""
        return result if self._options.get("encode") is None else run_to_end(result)

    def _run(self, prepare: Callable[[Run], Callable[[], T]]) -> T:
        self._check_for_self_wait()

        # Between the wait and the `with` block we call no function, not even `isinstance`. Python
        # raises the exception that cancels a thread after a call, and its traceback would keep the
        # run alive with nobody to end it.
        started: Any = self._start().wait()
        if started.__class__ is dict:
            recorded: T = started["result"]
            return recorded

        with started as run:
            entered = ENCLOSING_RUNS.set((*ENCLOSING_RUNS.get(), (self, run, Caller.current())))
            try:
                work = prepare(run)
                run._has_begun = True
                result: T = refuse_pending(self._consumed(work()))
            finally:
                ENCLOSING_RUNS.reset(entered)
            run.finish(result)
        return result

    async def _run_async(self, prepare: Callable[[Run], Callable[[], Awaitable[T]]]) -> T:
        self._check_for_self_wait()
        started = await await_turn(self, self._start())
        if isinstance(started, dict):
            recorded: T = started["result"]
            return recorded
        return await self._work_async(started, prepare)

    async def _work_async(self, run: Run, prepare: Callable[[Run], Callable[[], Awaitable[T]]]) -> T:
        """Await the work that `prepare` returns under `run`, and end that in any case."""
        # The result goes here, and is not returned, because `run_async` can raise after the work
        # has returned. We still need the result then.
        results: list[T] = []
        cancellation = Cancellation()

        async def working() -> None:
            # This is a task of its own, so the variable ends with it.
            ENCLOSING_RUNS.set((*ENCLOSING_RUNS.get(), (self, run, Caller.current())))
            work = prepare(run)
            run._has_begun = True
            results.append(await finished_result(work(), cancellation, self._consumed))

        try:
            await run_under(run, working(), cancellation)
        except GeneratorExit:  # The event loop has ended. The dropped run releases its lease.
            raise
        except BaseException as error:
            if not results:
                run._note_exception(error)
                await run._exit_block(raised=True).start()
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
        raise TypeError(f'expected a zone such as "Europe/Berlin" or a ZoneInfo, not {zone!r}')
    return schedule, zone


for _method in (Once.__init__, Once.run, Once.run_async, Once.start, Once.start_async, Once.__call__, Once.__reduce__):
    _method.__annotations__ = {}  # help() would show them as quoted texts.

keep_first_classes(globals())

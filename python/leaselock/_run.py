"""The class `Run`: one attempt at work that runs once.

A run holds the lease of its key. `finish` records a success, after which the work never runs again. `fail` and
`abandon` release the lease without a success, and so does dropping the run. Work that has returned has had its
effects, such as a payment. So once `finish` has begun to encode the result, neither one that cannot be stored
nor a cancellation may keep the success out of the record.
"""

from __future__ import annotations

from . import _exit
from ._arguments import to_text
from ._caller import Place
from ._calls import exception_for, from_json, outcome_of, outcome_of_async, wait, wait_async
from ._lease import Leased
from ._leaselock import RunHandle, quoted
from ._outcomes import describe, mark_for, message_of
from ._public_names import created_by, keep_first_namespace, public
from ._results import encode_result, is_about_result, warn_of_mistake

TYPE_CHECKING = False
if TYPE_CHECKING:
    from datetime import datetime
    from typing import Any, Callable, Coroutine, TypeVar

    from ._base_store import BaseStore
    from ._lease_options import Options
    from ._leaselock import Call, Failure
    from ._objects import Fence, Objects

    T = TypeVar("T")


@public
@created_by("a Period", "read run.period in the work of store.once_per", tuple)
class Period:
    """The time from one firing of a schedule to the next. You get it from
    `Run.period`. Its `str()` is its start, in RFC 3339 format.
    """

    __slots__ = ("_end", "_start")

    def __init__(self, bounds: tuple[str, str]) -> None:
        self._start, self._end = bounds

    @property
    def start(self) -> datetime:
        """The firing time with which the period begins, as a `datetime` with the
        UTC offset that the schedule's time zone has then.
        """
        from datetime import datetime

        return datetime.fromisoformat(self._start)

    @property
    def end(self) -> datetime:
        """The next firing time, which is no longer part of the period."""
        from datetime import datetime

        return datetime.fromisoformat(self._end)

    def __str__(self) -> str:
        return self._start

    def __repr__(self) -> str:
        return f"<leaselock.Period {self._start} to {self._end}>"


@public
@created_by("a Run", "call store.once(key).start()", RunHandle)
class Run(Leased):
    """One attempt at a piece of work that should run only once. You get a
    `Run` from `Once.start`. Do the work, and then call `finish` or `fail`.
    If you discard the `Run` instead, the next caller runs the work again.
    """

    __slots__ = ("_handle", "_options", "_output")

    def __init__(self, handle: RunHandle, store: BaseStore, options: Options) -> None:
        super().__init__(handle.lease, store, [handle.key])
        self._handle = handle
        self._options = options
        #: With `keep_output`, the message of the exception that has ended the work.
        self._output: str | None = None

    @property
    def period(self) -> Period | None:
        """The `Period` for which the work runs, if it comes from `Store.once_per`.
        Otherwise None.
        """
        return None

    @property
    def missed_periods(self) -> int:
        """How many consecutive periods just before this one had no success.
        It is 0 without a schedule.
        """
        return self._handle.missed_periods

    @property
    def key(self) -> str:
        """The key of the work, which is the same in every attempt. Pass it as the
        idempotency key to a service that recognises repeated requests, such as
        a payment provider.
        """
        return self._handle.key

    @property
    def name(self) -> str:
        """The same as `key`, so that code that expects a `Guard` also works with a
        run.
        """
        return self._handle.key

    @property
    def token(self) -> int:
        """The fencing token of the run: a number that is larger for each new
        attempt at this key. Use it as you would use `Guard.token`.
        """
        return self._handle.token

    @property
    def attempt(self) -> int:
        """The number of this attempt: 1, plus the unsuccessful attempts since the
        key's last success or `Once.forget`.
        """
        return self._handle.attempt

    @property
    def previous(self) -> dict[str, Any] | None:
        """How the previous run ended, in the format of `Guard.previous`.
        None for the first run.
        """
        previous: dict[str, Any] | None = from_json(self._handle.previous)
        return previous

    def fence(
        self,
        objects: Objects | None = None,
        *,
        headers: dict[str, str] | None = None,
        metadata: dict[str, str] | None = None,
    ) -> Fence:
        """Returns a `Fence`, through which you write objects so that an earlier
        attempt cannot overwrite them. It has the parameters of `Guard.fence`.
        """
        from ._objects import Fence, destination_of_fence

        self.check()
        return Fence(self._handle.fence(destination_of_fence(self._store, objects, headers, metadata)))

    def finish(self, result: Any) -> None:
        """Records that the work is done, and stores `result` for later callers.

        Raises:
        - `ResultMissing`: the success was recorded, but `result` could not be
          stored with it. A `ScheduledRun` does not raise this.
        - `Lost`: this run lost its lease, and another run has taken its place.
        - `Unconfirmed`: the store did not confirm the success within
          `record_timeout`. Call `Once.start` again to record it.

        Each of these exceptions has the value that you passed in its `result`
        attribute.
        """
        encoding_error = self._record(result)
        self._conclude(outcome_of(self._handle.recorded()), result, encoding_error)

    def finish_async(self, result: Any) -> Coroutine[Any, Any, None]:
        """`finish` as a coroutine."""
        # This does not wait for the `await`, before which the task could be cancelled.
        encoding_error = self._record(result)

        async def finish() -> None:
            self._conclude(await outcome_of_async(self._handle.recorded()), result, encoding_error)

        return finish()

    def fail(self, reason: str) -> None:
        """Ends the run as failed, so that the work can run again as far as
        `retry_after` and `max_attempts` allow. The key's history shows
        `reason`. If the run has already ended, this does nothing.
        """
        wait(self._end(failure=to_text(reason)))

    def fail_async(self, reason: str) -> Coroutine[Any, Any, None]:
        """`fail` as a coroutine."""
        return wait_async(self._end(failure=to_text(reason)))

    def abandon(self) -> None:
        """Ends the run without recording a success or a failure. The work can run
        again immediately. If the run has already ended, this does nothing.
        """
        wait(self._end(failure=None))

    def abandon_async(self) -> Coroutine[Any, Any, None]:
        """`abandon` as a coroutine."""
        return wait_async(self._end(failure=None))

    def __repr__(self) -> str:
        return f"<leaselock.Run {quoted(self.key)} token {self.token}>"

    def _attempt(self, work: Callable[[], T]) -> T:
        """Count an attempt and call `work`, with no point in between at which Python could raise a cancellation."""
        self._handle.has_begun = True
        return work()

    def _record(self, result: Any) -> BaseException | None:
        """Begin to record the success.

        An exception of the encoding is only returned, even Ctrl-C. The work is done, so we record the success
        all the same, with the reason why its result is missing.
        """
        if self._lease.is_given_up:
            raise exception_for(self._lease.not_held())
        if self._store._is_real():
            _exit.RECORDINGS[self._handle] = None
        try:
            if self._handle.finish(has_result=True, text=encode_result(result, self._options)):
                return None
        except BaseException as error:
            self._handle.finish(has_result=False, text=f"{describe(error)} (encode= and decode= store other types)")
            return error
        raise exception_for(self._lease.not_held())  # Another thread has ended the run meanwhile.

    def _conclude(self, failure: Failure | None, result: Any, encoding_error: BaseException | None) -> None:
        """Tell the caller what has come of `_record`."""
        _exit.RECORDINGS.pop(self._handle, None)
        _exit.sweep_recordings()

        if encoding_error is not None:
            # If the result has been stored, the exception came just after the encoding, and is a cancellation.
            is_cancellation = failure is None or not isinstance(encoding_error, Exception)
            # It only had to wait until the success was recorded. Wrapped in one of our exceptions,
            # `KeyboardInterrupt` and `SystemExit` would no longer stop the program.
            if is_cancellation:
                raise encoding_error
        if failure is None:
            return

        is_result_missing = failure.kind == "result_missing"
        # A scheduled job succeeds without its result.
        if is_result_missing and self.period is not None:
            if encoding_error is None:
                return
            if is_about_result(encoding_error, self._options):
                warn_of_mistake(self.key, result, encoding_error, self._options)
                return

        # The exception carries the result, which may be the only copy of something like a receipt.
        exception = exception_for(failure)
        exception.result, exception.has_result = result, True
        # Other errors, such as `Lost`, have nothing to do with the encoding.
        if is_result_missing and encoding_error is not None:
            raise exception from encoding_error
        raise exception

    def _end(self, failure: str | None, quietly: bool = False) -> Call[None]:
        """Begin to release the lease without a success."""
        call = self._handle.end(failure, self._output, quietly)
        call.wait(0.0)
        return call

    def _enter_block(self) -> None:
        # This is only for the program's own `with run:`. `Once` enters its block before it sets `has_begun`,
        # and notes the run in `ENCLOSING_RUNS`.
        if self._handle.has_begun:
            self._add_to_held(Place(), is_in_block=True)

    def _note_exception(self, exception: object) -> None:
        if exception is None:
            return
        self._handle.mark(*mark_for(exception))
        # Without a message there is nothing to keep, since the history names the class.
        if self._options.get("keep_output") and self._output is None and (message := message_of(exception)):
            self._output = f"{type(exception).__name__}: {message}"

    def _exit_block(self, raised: bool) -> Call[None]:
        # The run ends first, because the program may turn the warning into an exception.
        is_unfinished = not self._lease.is_given_up
        call = self._end(failure=None, quietly=raised)
        if self._is_in_block:
            self._remove_from_held()
        if is_unfinished and not raised:
            import warnings

            message = (
                f"the block has not recorded a success of {quoted(self.key)}, so the work will run again: "
                "call finish(result) in it, or abandon() if that is what you want"
            )
            warnings.warn(message, RuntimeWarning, stacklevel=3)
        return call

    def _abandon(self) -> None:
        self._exit_block(raised=True)


@public
@created_by("a ScheduledRun", "call store.once_per(key, schedule).start()", RunHandle)
class ScheduledRun(Run):
    """The `Run` that the work of `Store.once_per` gets. Declare your `guard`
    with this type, so that type checkers know that it has a period.
    """

    __slots__ = ()

    @property
    def period(self) -> Period:
        """The `Period` for which the work runs."""
        assert self._handle.period is not None
        return Period(self._handle.period)


def new_run(handle: RunHandle, store: BaseStore, options: Options) -> Run:
    return (Run if handle.period is None else ScheduledRun)(handle, store, options)


keep_first_namespace(globals())

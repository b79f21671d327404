"""The class `Each` of `Store.each`: a list of items that several workers share.

The library chooses the items, counts the attempts and knows when the batch is over. This module only
calls the program's work for each `Run` that it gets, by the rules of `_once.py`.
"""

from __future__ import annotations

from ._arguments import to_name
from ._base_store import BaseStore
from ._calls import checked, from_json, wait, wait_async
from ._decorators import Decorated, refuse_generator
from ._lease import holders_below, kept_while_waiting
from ._lease_options import EACH_OPTIONS, Options
from ._leaselock import BatchHandle, EachHandle, hold_during, process_number, quoted
from ._names import check_key, escape, has_fixed_form
from ._once import Once
from ._public_names import created_by, keep_first_namespace, without_annotations
from ._run import Run
from ._threads import WARNING, log
from ._unfinished import refuse_pending
from .errors import InvalidName, InvalidOptions, ItemsFailed, Lost, ResultMissing

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Awaitable, Callable, Coroutine, Iterable

    from ._asyncio import Cancellation
    from ._leaselock import Call, LeaseHandle, RunHandle
    from ._types import BatchInfo, BatchReport

#: How many failures the message of `ItemsFailed` names. Its report has all.
NAMED_FAILURES = 10


@without_annotations
@created_by("an Each", "call store.each(prefix)", BaseStore)
class Each:
    """A list of items that any number of workers share. Created by `Store.each`.

    Every worker calls `run` with the same items. It runs those that nobody else
    has started, in no guaranteed order. Then it waits for the others, and takes
    over the items of workers that have died.
    """

    def __init__(self, store: BaseStore, prefix: str, **options: Any) -> None:
        self._store = store
        self._prefix = to_name(prefix)
        self._options = Options(options, EACH_OPTIONS)

    @property
    def prefix(self) -> str:
        """The common prefix of the items' keys."""
        return self._prefix

    def inspect(self) -> BatchInfo | None:
        """Counts the items of the batch, with a read for each key directly below
        the prefix. Returns a dict with the fields of `leaselock show --json`
        for a batch, such as "succeeded", "running" and "failures", or None if
        it never started.
        """
        return wait(self._handle().inspect())

    def inspect_async(self) -> Coroutine[Any, Any, BatchInfo | None]:
        """`inspect` as a coroutine."""
        return wait_async(self._handle().inspect())

    def run(
        self, items: Iterable[Any], work: Callable[..., object], *, concurrency: int = 1, wait: bool = True
    ) -> BatchReport:
        """Call `work(item)` for the items that this worker claims.

        Returns when every item is done, here, elsewhere or in an earlier call.
        The result is a dict with the counts `total`, `done` and `ran_here`.

        An item is a non-empty string, an integer, a date, a UUID or a path.
        Items with the same string form count once. If `work` has a `guard`
        parameter, it receives the `Run`, which has the `attempt` number. The
        work must not end that run itself, and what it returns is not stored. As
        with `Once.run`, a crash can repeat the work.

        With a `concurrency` above 1, that many threads work on an item each.

        With `wait=False`, it returns when other calls are running all remaining
        items, and `open` in the result counts those. At least one call has to
        wait, or nobody takes over from a worker that dies.

        If `work` raises an exception, that is logged, and the other items
        continue. `KeyboardInterrupt` and `SystemExit` end the call instead,
        once the items of the other threads have ended. The batch is then
        incomplete, so a `SystemExit` with the code 0 gets a message as its
        code, with which Python exits with 1. Work that returns counts as done,
        so stop at SIGTERM with `sys.exit(143)` in your signal handler, and not
        with a flag.

        Raises:
        - `ItemsFailed`: some items were given up, or `max_failures` was
          reached.
        - `InvalidName`: an item is empty or None. Nothing has run.
        - `Deadlock`: the call comes from work that holds one of its items.
        - `Unavailable`, `Unconfirmed`: the store kept failing for too long.
          Repeat the call to continue.
        """
        import inspect

        if inspect.iscoroutinefunction(work):
            raise TypeError("the work is a coroutine function: use run_async")
        with ExitIsFailure(self._prefix):
            call = BatchCall(self, items, work, concurrency, wait)
            if len(call.batches) == 1:
                call.work_through(call.batches[0])
            else:
                call.work_on_threads()
        return call.conclude()

    async def run_async(
        self, items: Iterable[Any], work: Callable[..., Awaitable[object]], *, concurrency: int = 1, wait: bool = True
    ) -> BatchReport:
        """`run` for a coroutine function, with `concurrency` tasks.

        If an item's lease is lost, its work is cancelled, as in
        `Once.run_async`. The code of a `SystemExit` is only replaced if that
        passes through the task of the work.
        """
        import asyncio

        from ._asyncio import Cancellation, cancel_and_wait

        call = BatchCall(self, items, work, concurrency, wait)
        if len(call.batches) == 1:
            await call.work_through_async(call.batches[0])
            return call.conclude()

        # With `return_exceptions`, this future ends only with the last worker, even if one fails or all are cancelled.
        workers = asyncio.gather(*map(call.work_through_async, call.batches), return_exceptions=True)
        try:
            # A plain `await` would pass on each of anyio's repeated cancellations, and cut the cleanups off.
            await asyncio.wait({workers})
        except asyncio.CancelledError:
            await cancel_and_wait(workers, Cancellation())
            raise
        for outcome in workers.result():
            if outcome is not None:
                raise outcome
        return call.conclude()

    def __reduce__(self) -> tuple[Any, ...]:
        import functools

        store: Any = self._store
        return functools.partial(store.each, self._prefix, **self._options.given), ()

    def __repr__(self) -> str:
        return f"<leaselock.Each {quoted(self._prefix)}>"

    def _handle(self) -> EachHandle:
        return checked(EachHandle.build(self._store._handle(), self._prefix, *self._options.for_core()))


class ItemOnce(Once):
    """The work of one item. Its result must show that the work has finished, and is then dropped."""

    has_work_returned = False

    def _consumed(self, result: Any) -> None:
        refuse_pending(result)
        self.has_work_returned = True

    async def _attempt_async(self, run: Run, work: Callable[[], Any], cancellation: Cancellation) -> Any:
        # `SystemExit` goes from its task straight out of the event loop, so `run_async` would never see it.
        with ExitIsFailure(self.key.rpartition("/")[0]):
            return await super()._attempt_async(run, work, cancellation)


class ExitIsFailure:
    """A block of an unfinished batch, which `sys.exit` must not end with the code 0.

    Every command of click ends with that call, and whoever has started the program would take the batch for complete.
    We change the exception instead of raising another, because a framework may catch its own subclass.
    """

    def __init__(self, prefix: str) -> None:
        self._prefix = prefix
        self._process = process_number()

    def __enter__(self) -> None:
        pass

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        # The exit of a child that the work has forked ends no batch, and the work may check its code.
        if not isinstance(error, SystemExit) or process_number() != self._process:
            return
        # Unix keeps only the lowest byte of a code, and `os.system` returns multiples of 256.
        if error.code is None or (isinstance(error.code, int) and error.code % 256 == 0):
            error.code = (
                f"sys.exit has ended the batch {self._prefix!r} before it was complete "
                "(hint: work that has succeeded must return, so catch the SystemExit of a main function)"
            )
            error.args = (error.code,)


class BatchCall:
    """The state of one call of `Each.run`. Each of its `batches` is one worker."""

    def __init__(
        self, each: Each, items: Iterable[Any], work: Callable[..., Any], concurrency: int, wait: bool
    ) -> None:
        if type(concurrency) is not int:
            raise TypeError(f"expected a number as the concurrency, not {type(concurrency).__name__}")
        if concurrency < 1:
            raise InvalidOptions(f"the concurrency must be at least 1, not {concurrency}")
        if isinstance(items, (str, bytes)):
            raise TypeError("expected a list of items, not a string, whose characters would be the items")
        # Each item would fail for this reason, and use up its attempts.
        if not callable(work):
            raise TypeError(f"expected a function as the work, not {type(work).__name__}")
        refuse_generator(work)
        if not each._options.get("trust_key"):
            check_key(each.prefix)

        items = list(items)
        texts = [text_of(item, number) for number, item in enumerate(items, 1)]
        self.batches = checked(each._handle().start(texts, concurrency, wait))
        self._each = each
        # By the last part of their keys. Of equal items, the first one counts.
        self._items = {escape(text): item for text, item in zip(reversed(texts), reversed(items), strict=True)}
        self._last_errors: dict[str, Exception] = {}

        self._work = work
        try:
            self._decorated: Decorated | None = Decorated(work)
        except ValueError:  # Some built-in functions have no signature.
            self._decorated = None
        else:
            self._decorated.values((None,), {})  # Raises `TypeError` unless it takes one item.

    def work_through(self, batch: BatchHandle) -> None:
        """Run the items that one worker claims."""
        claim = None
        try:
            kept_leases = self._kept_leases()
            while (handle := wait(claim := _next_claim(batch, kept_leases))) is not None:
                once = ItemOnce(self._each._store, handle.key)
                try:
                    once._work(Run(handle, self._each._store, self._each._options), self.prepare)
                except Exception as error:
                    claim.cancel()
                    if not self.goes_on_after(error, once, handle):
                        raise
        except BaseException:
            self._give_up(claim)
            raise

    def work_on_threads(self) -> None:
        """Give each worker a thread, and wait for all of them, even after an exception.

        We use no executor, because `concurrent.futures` imports `logging`, which is not safe beside a fork.
        """
        import contextvars
        import threading

        errors: list[BaseException] = []

        def work(batch: BatchHandle, has_ended: threading.Event) -> None:
            try:
                self.work_through(batch)
            except BaseException as error:
                errors.append(error)
            finally:
                has_ended.set()

        # `Thread.join` would not do. Before Python 3.13, a Ctrl-C during that call makes the thread count as ended.
        endings = {}
        for number, batch in enumerate(self.batches):
            has_ended = threading.Event()
            arguments = (work, batch, has_ended)
            thread = threading.Thread(
                target=contextvars.copy_context().run, args=arguments, name=f"leaselock-each-{number}"
            )
            endings[thread] = has_ended

        try:
            for thread in endings:
                thread.start()
            for has_ended in endings.values():
                has_ended.wait()
        finally:
            self.interrupt()
            # A thread that has yet to start can claim no item after the interruption.
            for thread, has_ended in endings.items():
                if thread.is_alive():
                    has_ended.wait()
        if errors:
            raise errors[0]

    async def work_through_async(self, batch: BatchHandle) -> None:
        """`work_through` for a coroutine function."""
        claim = None
        try:
            kept_leases = self._kept_leases()
            while (handle := await wait_async(claim := _next_claim(batch, kept_leases))) is not None:
                once = ItemOnce(self._each._store, handle.key)
                try:
                    await once._work_async(Run(handle, self._each._store, self._each._options), self.prepare)
                except Exception as error:
                    claim.cancel()
                    if not self.goes_on_after(error, once, handle):
                        raise
        except BaseException:
            self._give_up(claim)
            raise

    def _kept_leases(self) -> list[LeaseHandle]:
        """These let the library notice a batch within work that holds one of its items."""
        return kept_while_waiting(holders_below(self._each.prefix))

    def _give_up(self, claim: Call[Any] | None) -> None:
        if claim is not None:
            claim.cancel()
        self.interrupt()

    def interrupt(self) -> None:
        """Let no worker begin another item."""
        for batch in self.batches:
            batch.interrupt()

    def prepare(self, run: Run) -> Callable[[], Any]:
        """The work with the item of `run` as its argument."""
        import functools

        item = self._item_of(run.key)
        return self._decorated.bind(run, (item,), {}) if self._decorated else functools.partial(self._work, item)

    def goes_on_after(self, error: Exception, once: ItemOnce, run: RunHandle) -> bool:
        """Take note of an error, and say whether it concerns only this item."""
        # The work has not been called, so this is no fault of the item's. It may be a cancellation.
        if not run.has_begun and not isinstance(error, Lost):
            return False
        # The store has failed to record a success. Going on would pile up work that is repeated.
        if once.has_work_returned and not isinstance(error, (Lost, ResultMissing)):
            return False
        log(WARNING, f"the item {shorten(self._item_of(once.key))!r} failed", error)
        # A traceback keeps the variables of the work alive, so we keep only the latest.
        self._last_errors = {once.key: error}
        return True

    def conclude(self) -> BatchReport:
        """Return the report of a batch that is over, or raise it if items have failed."""
        report = from_json(checked(BatchHandle.report(self.batches)))
        report.pop("open_items", None)  # Only the merging of the workers' reports needs them.
        failures = report["failures"]
        lines = [f"{len(failures)} of {report['total']} items of {self._each.prefix!r} have failed:"]
        for failure in failures[:NAMED_FAILURES]:
            reason = printable(failure["reason"])
            lines.append(f"  {shorten(failure['item'])!r}: {reason} (attempts: {failure['attempts']})")
        if len(failures) > NAMED_FAILURES:
            lines.append(f"  and {len(failures) - NAMED_FAILURES} more, listed in the `report` attribute")
        if report.get("halted"):
            lines.append("no further item was started, because of max_failures")

        cause = None
        for failure in failures:
            failure["item"] = self._item_of(failure["key"])
            cause = self._last_errors.get(failure["key"], cause)
        concluded: BatchReport = report
        if report["done"] + report["open"] == report["total"]:
            return concluded
        error = ItemsFailed("\n".join(lines))
        error.report = concluded
        raise error from cause

    def _item_of(self, key: str) -> Any:
        return self._items[key.rpartition("/")[2]]


def _next_claim(batch: BatchHandle, kept_leases: list[LeaseHandle]) -> Call[RunHandle | None]:
    claim = batch.next()
    hold_during(claim, kept_leases)
    return claim


def printable(text: str) -> str:
    """Replace control characters, by which a stored reason could forge a line of a log."""
    return text.translate(dict.fromkeys([*range(0x20), *range(0x7F, 0xA0)], "\ufffd"))


def shorten(item: Any) -> Any:
    """An item as messages show it. As in the library, one of more than 150 characters keeps its first 80."""
    text = str(item)
    return item if len(text) <= 150 else f"{text[:80]}…"


def text_of(item: Any, number: int) -> str:
    """The text that identifies an item in every process."""
    import pathlib

    if isinstance(item, pathlib.PurePath):
        text = item.as_posix()  # With backslashes, Windows would get another key than Linux.
    elif isinstance(item, str):
        text = item
    elif has_fixed_form(item):
        text = str(item)
    else:
        fault = "None" if item is None else f"a {type(item).__name__}, whose string form may not identify it"
        raise InvalidName(f"item {number} is {fault}: list the ids of your items, and look them up in the work")
    try:
        text.encode()
    except UnicodeEncodeError:
        raise InvalidName(
            f"item {number}, {shorten(text)!r}, is not valid Unicode: rename it, or list its repr()"
        ) from None
    return text


keep_first_namespace(globals())

"""`Store.each` and its class `Each`: a list of items that several workers share.

The library chooses the items, counts the attempts and knows when the batch is over. This module only
calls the program's work for each `Run` that it gets, by the rules of `_once.py`.
"""

from __future__ import annotations

from ._attach import method_of
from ._decorators import Decorated, refuse_generator
from ._leaselock import Caller, NativeEach, Store
from ._names import check_key, escape, has_fixed_form
from ._once import ENCLOSING_RUNS, Once
from ._reload import keep_first_classes
from ._unfinished import refuse_pending
from .errors import InvalidName, InvalidOptions, ItemsFailed, Lost, ResultMissing

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Awaitable, Callable, Iterable

    from ._leaselock import BatchReport, NativeBatch, Run

#: How many failures the message of `ItemsFailed` names. Its report has all.
NAMED_FAILURES = 10


@method_of(Store)
def each(self: Store, prefix: str, **options: Any) -> Each:
    """Returns an `Each`, with which any number of workers share a list of
    items: `store.each("import/2026-12-29").run(files, load)`. Each item
    runs as a `Once`, whose key is `prefix`, a slash and the escaped item.

    - max_attempts: give an item up after this many attempts of all workers
      together, crashes included. Later calls leave it alone too, unless
      they have a higher limit or you `forget` its key. A worker whose
      attempts fail leaves the last one to others. Without a limit, a failed
      item is tried by each call whose items succeed, and then waits for a
      later call.
    - max_failures: begin no further item once this many attempts of one
      call have gone wrong. The call then raises `ItemsFailed`.
    - `Store.once` and `Store.lock` explain the other options. `trust_key`
      concerns only the prefix, because items may have any words.
    """
    for name in ("items", "work", "concurrency", "wait"):
        if name in options:
            raise TypeError(f"{name} belongs to run, as in store.each(prefix).run(items, work, concurrency=4)")
    return Each(self, prefix, **options)


class Each(NativeEach):
    """A list of items that any number of workers share. `Store.each` makes it.

    Every worker calls `run` with the same items. It runs those that nobody else
    has begun, in no promised order. Then it waits for the others, and takes
    over the items of workers that have died.
    """

    def __init__(self, store: Store, prefix: str, **options: Any) -> None:
        self._store = store
        self._options = options

    def __reduce__(self) -> tuple[Any, ...]:
        import functools

        return functools.partial(self._store.each, self.prefix, **self._options), ()

    def run(self, items: Iterable[Any], work: Callable[..., object], *, concurrency: int = 1, wait: bool = True) -> BatchReport:
        """Call `work(item)` for the items that fall to this worker.

        Returns when every item is done, here, elsewhere or in an earlier call.
        The result is a dict with the numbers `total`, `done` and `ran_here`.

        An item is a text that is not empty, an integer, a date, a UUID or a
        path. Items with the same text count once. If `work` has an argument
        `guard`, it gets the `Run` there, which tells the `attempt`. The work
        must not end that run itself, and what it returns is not stored. As with
        `Once.run`, a crash can repeat the work.

        With a `concurrency` above 1, that many threads work on an item each.

        With `wait=False`, it returns when other calls are running all remaining
        items, and `open` in the result counts those. At least one call has to
        wait, or nobody takes over from a worker that dies.

        If `work` raises an exception, that is logged, and the other items go
        on. `KeyboardInterrupt` and `SystemExit` end the call instead, once the
        items of the other threads have ended.

        Raises:
        - `ItemsFailed`: some items were given up, or `max_failures` was
          reached.
        - `InvalidName`: an item is empty or None. Nothing has run.
        - `Deadlock`: the call comes from work that holds one of its items.
        - `Unavailable`, `Unconfirmed`: the store has failed for too long.
          Repeat the call to go on.
        """
        import inspect

        if inspect.iscoroutinefunction(work):
            raise TypeError("the work is a coroutine function: use run_async")
        call = BatchCall(self, items, work, concurrency, wait)
        if len(call.batches) == 1:
            call.work_through(call.batches[0])
            return call.conclude()

        import concurrent.futures
        import contextvars

        with concurrent.futures.ThreadPoolExecutor(len(call.batches), "leaselock-each") as pool:
            try:
                workers = [pool.submit(contextvars.copy_context().run, call.work_through, it) for it in call.batches]
                for worker in workers:
                    worker.result()
            finally:
                call.interrupt()
        return call.conclude()

    async def run_async(
        self, items: Iterable[Any], work: Callable[..., Awaitable[object]], *, concurrency: int = 1, wait: bool = True
    ) -> BatchReport:
        """`run` for a coroutine function, with a task for each of `concurrency`.

        If the lease of an item is lost, its work is cancelled, as in
        `Once.run_async`.
        """
        import asyncio

        call = BatchCall(self, items, work, concurrency, wait)
        if len(call.batches) == 1:
            await call.work_through_async(call.batches[0])
            return call.conclude()

        # This form waits for all workers, even after an exception or a cancellation.
        for outcome in await asyncio.gather(*map(call.work_through_async, call.batches), return_exceptions=True):
            if outcome is not None:
                raise outcome
        return call.conclude()


class ItemOnce(Once):
    """The work of one item. Its result must show that the work has finished, and is then dropped."""

    has_work_returned = False

    def _consumed(self, result: Any) -> None:
        refuse_pending(result)
        self.has_work_returned = True


class BatchCall:
    """The state of one call of `Each.run`. Each of its `batches` is one worker."""

    def __init__(self, each: Each, items: Iterable[Any], work: Callable[..., Any], concurrency: int, wait: bool) -> None:
        if type(concurrency) is not int:
            raise TypeError(f"expected a number as the concurrency, not {type(concurrency).__name__}")
        if concurrency < 1:
            raise InvalidOptions(f"the concurrency must be at least 1, not {concurrency}")
        if isinstance(items, (str, bytes)):
            raise TypeError("expected a list of items, not one text, whose characters would be the items")
        # Each item would fail for this reason, and use up its attempts.
        if not callable(work):
            raise TypeError(f"expected a function as the work, not {type(work).__name__}")
        refuse_generator(work)
        if not each._options.get("trust_key"):
            check_key(each.prefix)

        items = list(items)
        texts = [text_of(item, number) for number, item in enumerate(items, 1)]
        self.batches = each._start(texts, concurrency, wait)
        self._each = each
        # By the last part of their keys. Of equal items, the first one counts.
        self._items = {escape(text): item for text, item in zip(reversed(texts), reversed(items))}
        self._last_errors: dict[str, Exception] = {}

        self._work = work
        try:
            self._decorated: Decorated | None = Decorated(work)
        except ValueError:  # Some built-in functions have no signature.
            self._decorated = None
        else:
            self._decorated.values((None,), {})  # Raises `TypeError` unless it takes one item.

    def work_through(self, batch: NativeBatch) -> None:
        """Run the items that one worker claims."""
        try:
            # As in `Once._run`, we call no function between getting the run and its `with` block.
            while (claimed := batch.next().wait()) is not None:
                once = None
                try:
                    with claimed as run:
                        once = ItemOnce(self._each._store, run.key)
                        entered = ENCLOSING_RUNS.set((*ENCLOSING_RUNS.get(), (once, run, Caller.current())))
                        try:
                            call = self.prepare(run)
                            run._has_begun = True
                            once._consumed(call())
                        finally:
                            ENCLOSING_RUNS.reset(entered)
                        run.finish(None)
                except Exception as error:
                    if once is None or not self.goes_on_after(error, once):
                        raise
        except BaseException:
            self.interrupt()
            raise

    async def work_through_async(self, batch: NativeBatch) -> None:
        """`work_through` for a coroutine function."""
        try:
            while (claimed := await batch.next().start()) is not None:
                once = ItemOnce(self._each._store, claimed.key)
                try:
                    await once._work_async(claimed, self.prepare)
                except Exception as error:
                    if not self.goes_on_after(error, once):
                        raise
        except BaseException:
            self.interrupt()
            raise

    def interrupt(self) -> None:
        """Let no worker begin another item."""
        for batch in self.batches:
            batch.interrupt()

    def prepare(self, run: Run) -> Callable[[], Any]:
        """The work with the item of `run` as its argument."""
        import functools

        item = self._item_of(run.key)
        return self._decorated.bind(run, (item,), {}) if self._decorated else functools.partial(self._work, item)

    def goes_on_after(self, error: Exception, once: ItemOnce) -> bool:
        """Take note of an error, and say whether it concerns only this item."""
        import logging

        # The store has failed to record a success. Going on would pile up work that is repeated.
        if once.has_work_returned and not isinstance(error, (Lost, ResultMissing)):
            return False
        logging.getLogger("leaselock").warning("the item %r has failed", shorten(self._item_of(once.key)), exc_info=error)
        # A traceback keeps the variables of the work alive, so we keep only the latest.
        self._last_errors = {once.key: error}
        return True

    def conclude(self) -> BatchReport:
        """Return the report of a batch that is over, or raise it if items have failed."""
        report = self._each._report(self.batches)
        report.pop("open_items", None)  # Only the merging of the workers' reports needs them.
        failures = report["failures"]
        lines = [f"{len(failures)} of {report['total']} items of {self._each.prefix!r} have failed:"]
        for failure in failures[:NAMED_FAILURES]:
            lines.append(f"  {shorten(failure['item'])!r}: {failure['reason']} (attempts: {failure['attempts']})")
        if len(failures) > NAMED_FAILURES:
            lines.append(f"  and {len(failures) - NAMED_FAILURES} more, which the attribute `report` names")
        if report.get("halted"):
            lines.append("no further item has begun, because of max_failures")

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
        fault = "None" if item is None else f"a {type(item).__name__}, whose text may not identify it"
        raise InvalidName(f"item {number} is {fault}: list the ids of your items, and look them up in the work")
    try:
        text.encode()
    except UnicodeEncodeError:
        raise InvalidName(f"item {number}, {shorten(text)!r}, is not valid Unicode: rename it, or list its repr()") from None
    return text


for _method in (Each.__init__, Each.run, Each.run_async, Each.__reduce__):
    _method.__annotations__ = {}  # help() would show them as quoted texts.

keep_first_classes(globals())

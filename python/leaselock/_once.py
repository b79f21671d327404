"""Work that runs once."""

from __future__ import annotations

from ._leaselock import NativeOnce

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Callable, Coroutine, TypeVar

    from typing_extensions import ParamSpec

    from ._leaselock import Store

    P = ParamSpec("P")

    T = TypeVar("T")


class Once(NativeOnce):
    """Work that runs once per key. `Store.once` makes it.

    Call `run`, or use it as a decorator.
    """

    def __init__(self, store: Store, key: str, **options: Any) -> None:
        self._store, self._options = store, options

    def __reduce__(self) -> tuple[Any, ...]:
        import functools

        return functools.partial(self._store.once, self.key, **self._options), ()

    def run(self, work: Callable[..., T], *arguments: Any, **named: Any) -> T:
        """Run `work` and return its result, or the recorded one.

        A recorded result has passed through JSON, so tuples are lists. If
        `work` raises an exception, it can run again. The same holds if JSON
        cannot represent its result, or needs more than 64 KiB.

        Raises `Lost` if the lease was lost before the result was recorded, and
        `Unconfirmed` if the store has not confirmed the record. Raises
        `Timeout` if another process runs the work for more than `timeout`
        seconds.
        """
        started = self.start()
        if isinstance(started, dict):
            recorded: T = started["result"]
            return recorded
        with started:
            result = work(*arguments, **named)
            started.finish(result)
        return result

    async def run_async(self, work: Callable[..., Coroutine[Any, Any, T]], *arguments: Any, **named: Any) -> T:
        """`run` for a coroutine function.

        If the lease is lost, cancel `work` and raise `Lost`.
        """
        import asyncio

        from ._asyncio import run_async

        started = await self.start_async()
        if isinstance(started, dict):
            recorded: T = started["result"]
            return recorded
        results: list[T] = []

        async def working() -> None:
            results.append(await work(*arguments, **named))

        try:
            try:
                await run_async(started, working())
            except asyncio.CancelledError:
                if results:  # The work has ended in spite of that, and must not run again.
                    await started.finish_async(results[0])
                raise
            await started.finish_async(results[0])
        except GeneratorExit:  # The event loop has ended. The dropped run releases its lease.
            raise
        except BaseException:
            await started._leave(True).start()
            raise
        return results[0]

    def __call__(self, work: Callable[P, T]) -> Callable[P, T]:
        """Decorate a function or a coroutine function.

        `{name}` in the key is its argument `name`.
        """
        import functools
        import inspect
        import string

        signature = inspect.signature(work)
        for _, field, _, _ in string.Formatter().parse(self.key):
            name = (field or "").replace("[", ".").split(".")[0]
            if field is not None and name not in signature.parameters:
                raise ValueError(f"the key {self.key!r} names {name!r}, which is not an argument of {work.__name__}")

        def keyed(arguments: Any, named: Any) -> Once:
            bound = signature.bind(*arguments, **named)
            bound.apply_defaults()
            return Once(self._store, self.key.format_map(bound.arguments), **self._options)

        if inspect.iscoroutinefunction(work):

            @functools.wraps(work)
            async def once_async(*arguments: Any, **named: Any) -> Any:
                return await keyed(arguments, named).run_async(work, *arguments, **named)

            return once_async  # type: ignore[return-value]  # A coroutine function, like `work`.

        @functools.wraps(work)
        def once(*arguments: P.args, **named: P.kwargs) -> T:
            return keyed(arguments, named).run(work, *arguments, **named)

        return once


for _method in (Once.__init__, Once.run, Once.run_async, Once.__call__, Once.__reduce__):
    _method.__annotations__ = {}  # help() would show them as quoted texts.

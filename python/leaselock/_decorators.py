"""The lock as a decorator, and what it shares with the decorator of `Once`.

A decorator holds a lease while the function is called. That protects the function's body only if
the body runs during the call, which is not so for a generator, or for a coroutine that nobody
awaits. We refuse those, both when we decorate and when we see the result.
"""

from __future__ import annotations

from . import _leaselock
from ._attach import method_of
from ._names import Template

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Callable, Protocol, TypeVar

    from typing_extensions import ParamSpec

    P = ParamSpec("P")
    T = TypeVar("T")
    T_co = TypeVar("T_co", covariant=True)

    class TakesGuardFirst(Protocol[P, T_co]):
        """A function whose other parameters keep their types when it is decorated.

        Type checkers can remove only a first parameter from a signature. Nor can they tell that a
        function has no `guard` at all, so all other functions lose the types of their parameters.
        """

        def __call__(self, guard: Any, *arguments: P.args, **named: P.kwargs) -> T_co: ...


class Decorated:
    """A function that runs under a lease.

    If it has a parameter `guard`, it gets the lease there. Its callers see a signature without that
    parameter, and their arguments are matched against that one.
    """

    def __init__(self, work: Callable[..., Any]) -> None:
        import inspect

        refuse_generator(work)
        self._work = work
        self._signature = inspect.signature(work)
        # Airflow, Prefect, Dagster and FastAPI pass every argument that they find, so they must not
        # find `guard`.
        others = [each for name, each in self._signature.parameters.items() if name != "guard"]
        self._public_signature = self._signature.replace(parameters=others)
        self._wants_guard = "guard" in self._signature.parameters
        self.has_arguments = bool(others)
        self.is_async = inspect.iscoroutinefunction(work)

    def template(self, text: str) -> Template:
        """A name whose fields are arguments of this function."""
        return Template(text, self._public_signature.parameters, getattr(self._work, "__name__", repr(self._work)))

    def values(self, arguments: Any, named: Any) -> dict[str, Any]:
        """The arguments of a call by their names, with the defaults."""
        bound = self._public_signature.bind(*arguments, **named)
        bound.apply_defaults()
        return bound.arguments

    def with_defaults(self, arguments: Any, named: Any) -> tuple[Any, Any]:
        """The arguments of a call, with those that it has left to their defaults."""
        bound = self._public_signature.bind(*arguments, **named)
        bound.apply_defaults()
        return bound.args, bound.kwargs

    def bind(self, guard: _leaselock.Leased, arguments: Any, named: Any) -> Callable[[], Any]:
        """The function with the caller's arguments, and with `guard` if it takes one."""
        import functools
        import inspect

        if not self._wants_guard:
            return functools.partial(self._work, *arguments, **named)
        # `guard` can stand anywhere among the parameters, so we place all arguments by name.
        bound = inspect.BoundArguments(self._signature, {**self.values(arguments, named), "guard": guard})
        return functools.partial(self._work, *bound.args, **bound.kwargs)

    def wrap(self, wrapper: Any) -> Any:
        """Give `wrapper` the function's name, docstring and signature, without `guard`."""
        import functools

        functools.update_wrapper(wrapper, self._work)
        if self._wants_guard:
            wrapper.__signature__ = self._public_signature
            annotations = getattr(self._work, "__annotations__", {})
            wrapper.__annotations__ = {name: kind for name, kind in annotations.items() if name != "guard"}
        return wrapper


def refuse_generator(work: Callable[..., Any]) -> None:
    """Refuse a generator function, whose call returns before its body has begun."""
    import inspect

    if inspect.isgeneratorfunction(work) or inspect.isasyncgenfunction(work):
        raise TypeError("a generator runs after its call, without the lease: use a with block in it")


def refuse_unfinished(result: T) -> T:
    """Return the result of work, unless it is a coroutine or generator whose body has yet to run.

    This happens if another decorator hides that a function is `async` or has a `yield`. The body
    would run without the lock, or `Once` would record it as done although it never ran.
    """
    # Most results are plain data, and the import of inspect would double the time of a first call.
    if result is None or isinstance(result, (str, int, float, list, dict)):
        return result

    import inspect

    # A generator expression is only a lazy result. The body of the function that made it has run.
    is_generator = (
        inspect.isgenerator(result)
        and result.gi_code.co_name != "<genexpr>"
        and inspect.getgeneratorstate(result) == inspect.GEN_CREATED
    )
    if is_generator or inspect.isasyncgen(result):
        raise TypeError("the work returned a generator, which would run after the lease: use a with block in it")
    if inspect.iscoroutine(result):
        result.close()  # Otherwise Python also warns that it was never awaited.
        raise TypeError(
            "the work returned a coroutine, which would run after the lease: "
            "decorate the async function directly, or use the asyncio form"
        )
    return result


@method_of(_leaselock.Lock, "__call__")
def locked(self: _leaselock.Lock, work: Callable[..., Any]) -> Callable[..., Any]:
    """Decorate a function or a coroutine function: it runs under the lock.

    `{user}` in the name of the lock is the argument `user` of the call,
    with the rules of `Once.__call__`. If `work` has an argument `guard`, it
    gets the `Guard` there, and the decorated function does not have that
    argument. If the lease is lost, a coroutine is cancelled, and a function
    raises `Lost` at its end.
    """
    decorated = Decorated(work)
    templates = [decorated.template(name) for name in self._names()]

    def lock_for(arguments: Any, named: Any) -> _leaselock.Lock:
        if not any(template.has_fields for template in templates):
            return self
        values = decorated.values(arguments, named)
        return self._renamed([template.fill(values) for template in templates])

    def under_lock(*arguments: Any, **named: Any) -> Any:
        with lock_for(arguments, named) as guard:
            return refuse_unfinished(decorated.bind(guard, arguments, named)())

    async def under_lock_async(*arguments: Any, **named: Any) -> Any:
        async with lock_for(arguments, named) as guard:
            return await guard.run_async(decorated.bind(guard, arguments, named)())

    wrapper: Callable[..., Any] = decorated.wrap(under_lock_async if decorated.is_async else under_lock)
    return wrapper

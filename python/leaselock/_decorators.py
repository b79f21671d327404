"""What `Lock` and `Once` share as decorators.

A decorator holds a lease while the function is called. That protects the function's body only if
the body runs during the call, which is not so for a generator, or for a coroutine that nobody
awaits. We refuse those when we decorate, and `_unfinished.py` does when it sees the result.
"""

from __future__ import annotations

import functools
import inspect

from ._names import Template
from ._signatures import has_unknown_wrapper, hide_parameter, signature_of, without_parameter

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Callable, ParamSpec, Protocol, TypeVar

    from ._lease import Leased

    P = ParamSpec("P")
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
        refuse_generator(work)
        self._work = work
        self._signature = signature_of(work)
        # Airflow, Prefect, Dagster and FastAPI pass every argument that they find, so they must not
        # find `guard`.
        self._public_signature = without_parameter(self._signature, "guard")
        self._wants_guard = "guard" in self._signature.parameters
        self._has_unknown_wrapper = has_unknown_wrapper(work)
        self.has_arguments = bool(self._public_signature.parameters)
        self.is_async = inspect.iscoroutinefunction(work)

    def template(self, text: str) -> Template:
        """A name whose fields are arguments of this function."""
        return Template(text, self._public_signature.parameters, self._name())

    def fill(
        self, templates: list[Template], arguments: Any, named: Any, check: Callable[[str], None] | None = None
    ) -> list[str]:
        """The names for one call, as `Template.fill` makes them."""
        values = self.values(arguments, named)
        doubtful = self._doubtful_parameters(arguments, named)
        for template in templates:
            for field in template.fields:
                if field in doubtful:
                    raise self._refusal(f"which one is the {field!r} in {template.text!r}", f"pass {field} by name")
        return [template.fill(values, check) for template in templates]

    def refuse_doubtful_fingerprint(self, arguments: Any, named: Any) -> None:
        """We cannot see which arguments a fingerprint uses, so it counts as a name that has them all."""
        if self._doubtful_parameters(arguments, named):
            raise self._refusal("which ones the fingerprint should get", "pass the arguments by name")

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

    def bind(self, guard: Leased, arguments: Any, named: Any) -> Callable[[], Any]:
        """The function with the caller's arguments, and with `guard` if it takes one."""
        if not self._wants_guard:
            return functools.partial(self._work, *arguments, **named)
        # `guard` can stand anywhere among the parameters, so we place all arguments by name.
        bound = inspect.BoundArguments(self._signature, {**self.values(arguments, named), "guard": guard})
        return functools.partial(self._work, *bound.args, **bound.kwargs)

    def wrap(self, wrapper: Any) -> Any:
        """Give `wrapper` the function's name, docstring and signature, without `guard`."""
        functools.update_wrapper(wrapper, self._work)
        if self._wants_guard:
            hide_parameter(wrapper, self._work, "guard")
        return wrapper

    def _name(self) -> str:
        return getattr(self._work, "__name__", repr(self._work))

    def _doubtful_parameters(self, arguments: Any, named: Any) -> list[str]:
        """The parameters whose values we would get wrong in this call if a decorator below ours added an argument.

        Such a decorator may pass a session first, so that `pay(7, 500)` calls `pay(session, order=7, cents=500)`.
        We would take 500 for the order, and the default for the cents.
        """
        if not self._has_unknown_wrapper:
            return []

        positional = [
            name
            for name, parameter in self._public_signature.parameters.items()
            if parameter.kind not in (parameter.KEYWORD_ONLY, parameter.VAR_KEYWORD)
        ]
        # A decorator for methods leaves the object in the first place, and no caller could pass it by name.
        if positional and positional[0] in ("self", "cls"):
            del positional[0]
            arguments = arguments[1:]
        unnamed = [name for name in positional if name not in named]

        # Only an argument that is passed by position can shift, and only if a parameter is left over for it.
        can_shift = 0 < len(arguments) < len(unnamed)
        return unnamed if can_shift else []

    def _refusal(self, question: str, advice: str) -> TypeError:
        return TypeError(
            f"{self._name()} has another decorator below leaselock's, which may add arguments, so we cannot "
            f"tell {question}: {advice}, or replace our decorator with a with block around the call (for once, use "
            "its run method). If the other decorator does add an argument, such as a session, you can also remove "
            "it and open the session in the function"
        )


def refuse_generator(work: Callable[..., Any]) -> None:
    """Refuse a generator function, whose call returns before its body has begun."""
    if inspect.isgeneratorfunction(work) or inspect.isasyncgenfunction(work):
        raise TypeError("a generator runs after its call, without the lease: use a with block in it")

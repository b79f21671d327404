"""Decorator support shared by `Lock` and `Once`.

A decorator holds a lease for the duration of a call. That only protects the
function's body if the body runs during the call, which isn't true of a
generator or an unawaited coroutine. This module rejects generator functions
at decoration time, and `_unfinished.py` checks the return value.
"""

from __future__ import annotations

import functools
import inspect

from ._names import Template
from ._signatures import accepts, has_unknown_wrapper, hide_parameter, signature_of, without_parameter

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Callable, ParamSpec, Protocol, TypeVar

    from ._lease import Leased

    P = ParamSpec("P")
    T_co = TypeVar("T_co", covariant=True)

    class TakesGuardFirst(Protocol[P, T_co]):
        """A function whose first parameter is `guard`.

        Its other parameters keep their types when it's decorated. All other
        functions lose their parameter types, because type checkers can only
        remove the first parameter from a signature, and can't tell that a
        function has no `guard` at all.
        """

        def __call__(self, guard: Any, *arguments: P.args, **named: P.kwargs) -> T_co: ...


class Decorated:
    """A function that runs under a lease.

    If the function has a `guard` parameter, it's passed the lease. Callers see
    a signature without `guard`, and their arguments are bound to that
    signature.
    """

    def __init__(self, work: Callable[..., Any]) -> None:
        self._work = work
        self._signature = signature_of(work)
        # Hide `guard`, because Airflow, Prefect, Dagster and FastAPI pass an argument for every parameter they find.
        self._public_signature = without_parameter(self._signature, "guard")
        self._wants_guard = "guard" in self._signature.parameters
        self._has_unknown_wrapper = has_unknown_wrapper(work)
        self.has_arguments = bool(self._public_signature.parameters)
        self.is_async = inspect.iscoroutinefunction(work)

    def template(self, text: str) -> Template:
        """Parse a name template whose fields are this function's parameters."""
        return Template(text, self._public_signature.parameters, self._name())

    def fill(
        self, templates: list[Template], arguments: Any, named: Any, check: Callable[[str, str], None] | None = None
    ) -> list[str]:
        """Return the names for one call, by filling in each of `templates`."""
        values = self.values(arguments, named)
        ambiguous = self._ambiguous_parameters(arguments, named)
        for template in templates:
            for field in template.fields:
                if field in ambiguous:
                    raise self._refusal(
                        f"which argument is the {field!r} in {template.text!r}", f"pass {field} by name"
                    )
        return [template.fill(values, check) for template in templates]

    def refuse_ambiguous_fingerprint(self, arguments: Any, named: Any) -> None:
        """Raise `TypeError` if an inner decorator could shift any argument.

        We can't see which arguments a fingerprint uses, so assume it uses all.
        """
        if self._ambiguous_parameters(arguments, named):
            raise self._refusal("which arguments the fingerprint should get", "pass the arguments by name")

    def values(self, arguments: Any, named: Any) -> dict[str, Any]:
        """Return a call's arguments by name, including defaults."""
        bound = self._public_signature.bind(*arguments, **named)
        bound.apply_defaults()
        return bound.arguments

    def with_defaults(self, arguments: Any, named: Any) -> tuple[Any, Any]:
        """Return a call's positional and keyword arguments, including defaults."""
        bound = self._public_signature.bind(*arguments, **named)
        bound.apply_defaults()
        return bound.args, bound.kwargs

    def lacks_guard(self, arguments: Any, named: Any) -> bool:
        """Return True if a direct call with these arguments would fail only for want of `guard`."""
        # An unknown decorator may supply `guard` itself.
        if not self._wants_guard or self._has_unknown_wrapper:
            return False
        return accepts(self._public_signature, arguments, named) and not accepts(self._signature, arguments, named)

    def bind(self, guard: Leased, arguments: Any, named: Any) -> Callable[[], Any]:
        """Bind the function to the caller's arguments, and `guard` if it takes it."""
        if not self._wants_guard:
            return functools.partial(self._work, *arguments, **named)
        # `guard` can be at any position in the signature, so match all arguments by name.
        bound = inspect.BoundArguments(self._signature, {**self.values(arguments, named), "guard": guard})
        return functools.partial(self._work, *bound.args, **bound.kwargs)

    def wrap(self, wrapper: Any) -> Any:
        """Give `wrapper` the function's name, docstring and public signature."""
        functools.update_wrapper(wrapper, self._work)
        if self._wants_guard:
            hide_parameter(wrapper, self._work, "guard")
        return wrapper

    def _name(self) -> str:
        return getattr(self._work, "__name__", repr(self._work))

    def _ambiguous_parameters(self, arguments: Any, named: Any) -> list[str]:
        """Return the parameters we'd misread if a decorator added an argument.

        For example, a decorator below ours may insert a session as the first
        argument, so that `pay(7, 500)` calls
        `pay(session, order=7, cents=500)`. We would read 500 as `order`, and
        use the default for `cents`.
        """
        if not self._has_unknown_wrapper:
            return []

        positional = [
            name
            for name, parameter in self._public_signature.parameters.items()
            if parameter.kind not in (parameter.KEYWORD_ONLY, parameter.VAR_KEYWORD)
        ]
        # Skip `self` or `cls`. Method decorators keep it in first position, and callers can't pass it by name.
        if positional and positional[0] in ("self", "cls"):
            del positional[0]
            arguments = arguments[1:]
        unnamed = [name for name in positional if name not in named]

        # Only positional arguments can shift, and only if there's a spare parameter to shift into.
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
    """Reject a generator function, since its call returns before its body runs."""
    if inspect.isgeneratorfunction(work) or inspect.isasyncgenfunction(work):
        raise TypeError(
            "a generator's body runs after the call returns, without the lease: use a with block in the generator"
        )

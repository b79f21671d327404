"""Reads the signature of the user's function, and sets the signature of a decorator's wrapper.

Since Python 3.14, annotations are evaluated only on demand. An annotation may therefore name a class that doesn't exist
yet or is imported only for type checkers, and evaluating it may trigger a lazy import. Matching arguments to parameters
doesn't need annotations, so we leave them unevaluated until other code asks for them.
"""

from __future__ import annotations

import functools
import inspect
import sys
from types import FunctionType, MethodType

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Callable

#: Packages whose decorators are known not to add or move arguments. This covers Django's `atomic`, whose wrapper comes
#: from contextlib.
TRUSTED_PACKAGES = ("contextlib", "leaselock", "tenacity")


def signature_of(work: Callable[..., Any]) -> inspect.Signature:
    """Return a signature for matching arguments to parameters. It may lack annotations."""
    if sys.version_info >= (3, 14):
        return _annotated_signature(_without_annotations(work))
    return inspect.signature(work)


def accepts(signature: inspect.Signature, arguments: Any, named: Any) -> bool:
    try:
        signature.bind(*arguments, **named)
    except TypeError:
        return False
    return True


def without_parameter(signature: inspect.Signature, name: str) -> inspect.Signature:
    return signature.replace(parameters=[each for each in signature.parameters.values() if each.name != name])


def hide_parameter(wrapper: Any, work: Callable[..., Any], name: str) -> None:
    """Give `wrapper` the signature and annotations of `work`, minus the parameter `name`."""

    def signature() -> inspect.Signature:
        return without_parameter(_annotated_signature(work), name)

    def without_name(annotations: dict[str, Any]) -> dict[str, Any]:
        return {other: kind for other, kind in annotations.items() if other != name}

    if sys.version_info >= (3, 14):
        from annotationlib import Format, get_annotations

        def annotate(format: int) -> dict[str, Any]:
            # Avoid `Format.VALUE`, which raises on an unknown name, even in the annotation that we're hiding.
            tolerant_format = Format.STRING if format == Format.STRING else Format.FORWARDREF
            return without_name(get_annotations(work, format=tolerant_format))

        wrapper.__signature__ = DeferredSignature.made_by(signature)
        wrapper.__annotate__ = annotate
    else:
        wrapper.__signature__ = signature()
        wrapper.__annotations__ = without_name(getattr(work, "__annotations__", {}))


def has_unknown_wrapper(work: Any) -> bool:
    """Return True if `work` is wrapped by an untrusted decorator.

    Its signature is then that of the inner function, which the decorator may call with different arguments.
    """
    if type(work) is MethodType:
        return has_unknown_wrapper(work.__func__)
    if hasattr(work, "__wrapped__"):
        package, _, _ = (defining_module(work) or "").partition(".")
        return package not in TRUSTED_PACKAGES or has_unknown_wrapper(work.__wrapped__)
    if isinstance(work, functools.partial):
        return has_unknown_wrapper(work.func)
    call = inspect.getattr_static(type(work), "__call__", None)
    return hasattr(call, "__wrapped__") and has_unknown_wrapper(call)


def defining_module(wrapper: Any) -> str | None:
    """Return the name of the module containing a function's code. `__module__` won't do, as decorators copy it."""
    # Check the exact type, because a proxy like those from the wrapt package would pass `isinstance`.
    return wrapper.__globals__.get("__name__") if type(wrapper) is FunctionType else None


class DeferredSignature(inspect.Signature):
    """A signature that is computed on first use. Needed because a function's `__signature__` can't be a property."""

    _make: Callable[[], inspect.Signature] | None = None

    @classmethod
    def made_by(cls, make: Callable[[], inspect.Signature]) -> DeferredSignature:
        deferred = cls.__new__(cls)
        deferred._make = make
        return deferred

    def __getattr__(self, name: str) -> Any:
        # Python calls this only for missing attributes, and they're all missing until `__init__` has run.
        if self._make is not None:
            made = self._make()
            super().__init__(list(made.parameters.values()), return_annotation=made.return_annotation)
        return super().__getattribute__(name)


def _annotated_signature(work: Callable[..., Any]) -> inspect.Signature:
    """Return the signature with annotations. An unknown name becomes a `ForwardRef` instead of raising `NameError`."""
    if sys.version_info >= (3, 14):
        from annotationlib import Format

        return inspect.signature(work, annotation_format=Format.FORWARDREF)
    return inspect.signature(work)


def _without_annotations(work: Any) -> Any:
    """Return a stand-in for `work` that has the same parameters but no annotations.

    We need one because `inspect.signature` evaluates annotations whatever format is requested. Classes, and objects
    that declare their own signature, are returned unchanged.
    """
    if type(work) is MethodType:
        return MethodType(_without_annotations(work.__func__), work.__self__)
    if isinstance(work, type) or hasattr(work, "__signature__"):
        return work
    if hasattr(work, "__wrapped__"):
        return _without_annotations(work.__wrapped__)
    if isinstance(work, functools.partial):
        return functools.partial(_without_annotations(work.func), *work.args, **work.keywords)
    if isinstance(work, FunctionType):
        copy = FunctionType(work.__code__, work.__globals__, work.__name__, work.__defaults__, work.__closure__)
        copy.__kwdefaults__ = work.__kwdefaults__
        vars(copy).update(vars(work))
        return copy
    call = inspect.getattr_static(type(work), "__call__", None)
    return MethodType(_without_annotations(call), work) if isinstance(call, FunctionType) else work

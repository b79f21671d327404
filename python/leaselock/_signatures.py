"""Reads the signature of the program's work, and gives a decorated function its own.

Since 3.14, Python evaluates an annotation only when somebody asks for it. So it may name a class that
does not exist yet, or that only type checkers import, and its evaluation may begin a lazy import. We
need no annotation to match arguments to parameters, and leave them to whoever asks.
"""

from __future__ import annotations

import functools
import inspect
import sys
from types import FunctionType, MethodType

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Callable

#: The packages whose decorators leave each argument with its parameter. Django's `atomic` gets its wrapper from contextlib.
TRUSTED_PACKAGES = ("contextlib", "leaselock", "tenacity")


def signature_of(work: Callable[..., Any]) -> inspect.Signature:
    """The signature for matching arguments. It may lack the annotations."""
    if sys.version_info >= (3, 14):
        return _annotated_signature(_without_annotations(work))
    return inspect.signature(work)


def without_parameter(signature: inspect.Signature, name: str) -> inspect.Signature:
    return signature.replace(parameters=[each for each in signature.parameters.values() if each.name != name])


def hide_parameter(wrapper: Any, work: Callable[..., Any], name: str) -> None:
    """Give `wrapper` the signature and the annotations of `work`, without the parameter `name`."""

    def signature() -> inspect.Signature:
        return without_parameter(_annotated_signature(work), name)

    def without_name(annotations: dict[str, Any]) -> dict[str, Any]:
        return {other: kind for other, kind in annotations.items() if other != name}

    if sys.version_info >= (3, 14):
        from annotationlib import Format, get_annotations

        def annotate(format: int) -> dict[str, Any]:
            # `Format.VALUE` would raise for an unknown name, even in the annotation that we hide.
            tolerant_format = Format.STRING if format == Format.STRING else Format.FORWARDREF
            return without_name(get_annotations(work, format=tolerant_format))

        wrapper.__signature__ = DeferredSignature.made_by(signature)
        wrapper.__annotate__ = annotate
    else:
        wrapper.__signature__ = signature()
        wrapper.__annotations__ = without_name(getattr(work, "__annotations__", {}))


def has_unknown_wrapper(work: Any) -> bool:
    """Whether the signature is that of a function below an unknown decorator, which may pass it other arguments."""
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
    """The module with the code of a function. Its `__module__` cannot tell, because a decorator copies that."""
    # A proxy, as that of the package wrapt, would pass `isinstance`.
    return wrapper.__globals__.get("__name__") if type(wrapper) is FunctionType else None


class DeferredSignature(inspect.Signature):
    """A signature that is filled in at its first use, because a function's `__signature__` cannot be a property."""

    _make: Callable[[], inspect.Signature] | None = None

    @classmethod
    def made_by(cls, make: Callable[[], inspect.Signature]) -> DeferredSignature:
        deferred = cls.__new__(cls)
        deferred._make = make
        return deferred

    def __getattr__(self, name: str) -> Any:
        # Python calls this for an attribute that is missing, as all are until `__init__` has run.
        if self._make is not None:
            made = self._make()
            super().__init__(list(made.parameters.values()), return_annotation=made.return_annotation)
        return super().__getattribute__(name)


def _annotated_signature(work: Callable[..., Any]) -> inspect.Signature:
    """An annotation with an unknown name becomes a `ForwardRef`, instead of raising `NameError`."""
    if sys.version_info >= (3, 14):
        from annotationlib import Format

        return inspect.signature(work, annotation_format=Format.FORWARDREF)
    return inspect.signature(work)


def _without_annotations(work: Any) -> Any:
    """A stand-in with the parameters of `work`, because `inspect.signature` evaluates annotations in every format.

    Classes, and whatever declares its own signature, are returned as they are.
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

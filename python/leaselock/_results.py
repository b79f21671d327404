"""Converts the result of work that runs once to and from the JSON in its record.

The first caller gets the value that the work returned, and later callers get what comes back from the record.
If the two differed, a program would behave differently on a retry. So we store a result only after we have
tried the way back, and found it the same. The options `encode` and `decode` are the program's own conversions
for types that JSON lacks.

Few programs need the result of a scheduled job. So if that cannot be stored, the job succeeds all the same,
and the later callers of its period get None.

The second half of this file, from `refuse_unstorable` on, looks at the work's annotation before the work runs.
"""

from __future__ import annotations

import functools
import sys
import types

from ._arguments import DICTS, to_json
from ._calls import from_json
from ._leaselock import quoted
from ._outcomes import describe
from ._threads import WARNING, log
from .errors import ResultMissing

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Callable

    from ._lease_options import Options

#: The classes that come back from JSON. An instance of a subclass is equal to what comes back.
JSON_CLASSES = (*DICTS, list, str, int, float, type(None))

#: What the evaluation of an annotation raises, for example if only type checkers import its names.
#: It is not `Exception`, which would swallow the exception with which another thread cancels this one.
UNRESOLVED = (AttributeError, ImportError, LookupError, NameError, SyntaxError, TypeError, ValueError)

#: How many levels of a type we look into. It ends the search in a type that contains itself.
MAX_DEPTH = 8


def encode_result(result: Any, options: Options) -> str:
    """The JSON text to record.

    It raises if later callers would not get an equal value. For example, JSON has no `Decimal`, and turns a
    tuple into a list.
    """
    encode = options.get("encode")
    written = to_json(result if encode is None else encode(result))
    restored = decode_result(written, options)
    if encode is None:
        if restored == result:
            return written
        raise ValueError("it would not come back equal, as when JSON turns tuples into lists and keys into strings")

    # `==` alone cannot tell. Many classes, such as Django's responses, compare by identity, and so does a
    # list or a dataclass that contains one. So it is enough that `restored` is encoded as the result was,
    # unless it has changed its class, as from a `Decimal` to a float.
    kind: Any = type(result)
    is_same_kind = type(restored) is kind or kind.__eq__ is object.__eq__
    if (is_same_kind and _canonical(to_json(encode(restored))) == _canonical(written)) or restored == result:
        return written
    raise ValueError(
        f"decode does not undo encode: it turns this {kind.__name__} into a different {type(restored).__name__}"
    )


def decode_result(text: str, options: Options) -> Any:
    """The value that a later caller gets if the record holds this JSON."""
    decode = options.get("decode")
    return from_json(text) if decode is None else decode(from_json(text))


def decode_earlier_result(key: str, text: str, options: Options, is_scheduled: bool) -> Any:
    """As `decode_result`, for the record of an earlier call, which may be from another version of the program.

    The caller would take an exception of `decode` for a failure of the work, and might pay again under a new key.
    """
    try:
        return decode_result(text, options)
    except Exception as error:
        message = f"the work of {quoted(key)} is done and will not run again, but its result cannot be decoded"
        if not is_scheduled:
            raise ResultMissing(message) from error
        log(WARNING, f"{message}: {describe(error)}")
        return None


def is_about_result(error: BaseException, options: Options) -> bool:
    """Whether this error of `encode_result` only says that the result cannot be stored, and is no cancellation.

    The program's own conversions can refuse a result with any `Exception`. So with the option `encode`, we
    recognise a cancellation only if it is no `Exception`, as with `KeyboardInterrupt`.
    """
    return isinstance(error, (TypeError, ValueError, RecursionError) if options.get("encode") is None else Exception)


def warn_of_mistake(key: str, result: Any, error: BaseException, options: Options) -> None:
    """Warn if the `result` of a scheduled job could not be stored, and that looks like a mistake."""
    import inspect

    # Being callable is not enough, since a trained model or a response of Flask is that too.
    if inspect.isroutine(result) or isinstance(result, functools.partial):
        mistake = "it returned a function: are the parentheses of a call missing?"
    elif options.get("encode") is not None:
        mistake = f"encode or decode failed, so its result is not stored: {describe(error)}"
    else:
        return
    # A filter could turn a `RuntimeWarning` into an error.
    log(WARNING, f"{key}: the job counts as done, but {mistake}")


def _canonical(text: str) -> str:
    """Write the JSON again, so that the order of keys no longer matters."""
    import json

    return json.dumps(from_json(text), sort_keys=True)


def refuse_unstorable(work: Callable[..., Any]) -> None:
    """Raise `TypeError` if `work` is declared to return something that JSON cannot store.

    Such work would be done, and then raise `ResultMissing` to this caller and to every later one. It is
    better to say so before the first payment. But a wrong refusal stops a program that works, so
    whatever we cannot resolve or do not know counts as storable.
    """
    function = _function_of(work)
    try:
        declared = None if function is None else _declared_result(function)
        if declared is None:
            return
        culprit = _unstorable_part(declared, _names_in(function), MAX_DEPTH)
    except UNRESOLVED:
        return
    if culprit is not None:
        raise TypeError(
            f"{function.__qualname__} is declared to return {culprit}, which does not survive a JSON round trip, so "
            "its work would be done and its result lost: pass encode and decode, or return plain dicts and lists"
        )


def _function_of(work: Any) -> Any:
    """The function whose annotation describes the result of `work`, or None."""
    # The usual work is a plain function, and the import of inspect would double the time of a first call.
    if isinstance(work, types.FunctionType) and not hasattr(work, "__wrapped__"):
        return work

    import inspect

    from ._signatures import defining_module

    if isinstance(work, functools.partial):
        return _function_of(work.func)
    if inspect.ismethod(work):
        return _function_of(work.__func__)
    if hasattr(work, "__wrapped__"):
        # A decorator copies the annotations even if it converts the result. Only that of a lock is known not to.
        is_lock = defining_module(work) == "leaselock._lock"
        return _function_of(work.__wrapped__) if is_lock else None
    call = inspect.getattr_static(type(work), "__call__", None)
    return _function_of(call) if inspect.isfunction(call) else None


def _declared_result(function: Any) -> Any:
    """The annotation of the result, perhaps as a text, or None."""
    # Since 3.14, Python compiles all annotations of a function into this one, which evaluates them on demand.
    annotate = getattr(function, "__annotate__", None)
    if sys.version_info >= (3, 14) and annotate is not None:
        return _text_of_result(annotate.__code__)
    return function.__annotations__.get("return")


if sys.version_info >= (3, 14):

    @functools.lru_cache
    def _text_of_result(annotate: types.CodeType) -> str | None:
        """The source of the result's annotation. Those of the parameters are not evaluated, for the reasons in `_signatures.py`."""
        # The import of annotationlib would add much to the time of a first call.
        if "return" not in annotate.co_consts:
            return None

        from annotationlib import Format, call_annotate_function

        # Even for this format, annotationlib first tries the real evaluation. So we give it a copy that knows no names.
        empty_cells = tuple(types.CellType() for _ in annotate.co_freevars)
        return call_annotate_function(types.FunctionType(annotate, {}, closure=empty_cells), Format.STRING).get(
            "return"
        )


def _names_in(function: Any) -> dict[str, Any]:
    """The names that the annotation of `function` can use, as far as they still exist."""
    import contextlib

    names = dict(function.__globals__)
    for scope in filter(None, [function, getattr(function, "__annotate__", None)]):
        for name, cell in zip(scope.__code__.co_freevars, scope.__closure__ or (), strict=True):
            names.pop(name, None)  # The variable hides a global one, even before it has a value.
            with contextlib.suppress(ValueError):
                names[name] = cell.cell_contents
    # The deferred annotations of a method also see the names in its class.
    names.update(names.pop("__classdict__", {}))
    return names


def _fields_of(typed_dict: type) -> dict[str, Any]:
    """An unknown name in one field does not keep us from looking at the others."""
    if sys.version_info >= (3, 14):
        from annotationlib import Format, get_annotations

        return get_annotations(typed_dict, format=Format.FORWARDREF)
    return typed_dict.__annotations__


def _unstorable_part(kind: Any, names: dict[str, Any], depth: int) -> str | None:
    """Describe the part of the type `kind` that cannot be stored. None if there may be no such part."""
    import collections.abc
    import typing

    def first_of(parts: Any, names: dict[str, Any] = names) -> str | None:
        return next(filter(None, (_unstorable_part(part, names, depth - 1) for part in parts)), None)

    if depth == 0:
        return None
    if isinstance(kind, typing.ForwardRef):
        kind = kind.__forward_arg__
    if isinstance(kind, str):
        try:
            return first_of([eval(kind, names)])
        except UNRESOLVED:
            return None

    origin, arguments = typing.get_origin(kind), typing.get_args(kind)
    if origin is typing.Annotated:
        return first_of(arguments[:1])
    if origin in (typing.Union, types.UnionType):
        # None is there for the rare case, as the empty list is in `list[Receipt]`. Any other
        # alternative may be the one that the work always returns.
        culprits = [first_of([part]) for part in arguments if part is not type(None)]
        return culprits[0] if all(culprits) else None
    if hasattr(kind, "__supertype__"):  # A `NewType`.
        return first_of([kind.__supertype__])
    if type(kind).__name__ == "TypeAliasType":
        return first_of([kind.__value__])

    cls = origin or kind
    if not isinstance(cls, type):
        return None
    if hasattr(cls, "__await__") or cls.__module__.startswith("concurrent.futures"):
        # `run_async` waits for it, and stores its result. The standard classes have its type last.
        is_standard = cls.__module__.startswith(("collections", "asyncio", "_asyncio", "concurrent"))
        return first_of(arguments[-1:]) if is_standard else None
    if issubclass(cls, dict) and hasattr(cls, "__total__"):  # A `TypedDict`.
        required = getattr(cls, "__required_keys__", ())
        fields = [field for key, field in _fields_of(cls).items() if key in required]
        return first_of(fields, dict(getattr(sys.modules.get(cls.__module__), "__dict__", {})))
    if not (_may_be_instance_of(cls, JSON_CLASSES) or _is_number_of_numpy(cls)):
        return f"a value of type {cls.__name__}"

    # The arguments of another generic class need not be the types of its items.
    if cls.__module__ not in ("builtins", "collections", "collections.abc") or not arguments:
        return None
    if issubclass(cls, collections.abc.Mapping):
        key = arguments[0]
        if isinstance(key, type) and not _may_be_instance_of(key, (str,)):
            return f"a dict with keys of type {key.__name__}"
        return first_of(arguments[1:])
    return first_of(arguments[:1])


def _is_number_of_numpy(cls: type) -> bool:
    """Whether it is one of NumPy's scalars that are stored as a plain bool, int or float."""
    numpy = sys.modules.get("numpy")
    # The first would lose its unit, and the second its last digits.
    if numpy is None or issubclass(cls, (numpy.timedelta64, numpy.longdouble)):
        return False
    return issubclass(cls, (numpy.bool_, numpy.integer, numpy.floating))


def _may_be_instance_of(cls: type, classes: tuple[type, ...]) -> bool:
    """Whether a value that is annotated as `cls` may be an instance of one of `classes`."""
    import inspect

    # These stand for other classes. For example, type checkers accept a float as a `complex`.
    is_interface = inspect.isabstract(cls) or getattr(cls, "_is_protocol", False)
    if is_interface or cls is complex or cls.__module__ in ("typing", "typing_extensions"):
        return True
    if issubclass(cls, classes) or any(issubclass(known, cls) for known in classes):
        return True

    descendants = type.__subclasses__(cls)
    while descendants:
        descendant = descendants.pop()
        if issubclass(descendant, classes):
            return True
        descendants += type.__subclasses__(descendant)
    return False

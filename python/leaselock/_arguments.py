"""Turns the program's arguments into the exact numbers, texts and bytes that the native core takes.

A conversion can run the program's code, such as a `__float__` method, which the core must never do. The
core checks only the type of an argument that is a plain text or a bool.
"""

from __future__ import annotations

import builtins
import operator

from ._caller import get_if_imported
from ._leaselock import MAX_TOKEN

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

#: The `frozendict` of Python 3.15 is no subclass of `dict`, but JSON stores it as one, which is equal to it.
DICTS: tuple[type[dict[Any, Any]], ...] = (dict, getattr(builtins, "frozendict", dict))

#: About 31,000 years. It is a round number whose microseconds fit into 64 bits.
MAX_SECONDS = 1e12

#: `threading.TIMEOUT_MAX` in seconds, about 292 years.
TIMEOUT_MAX = 9_223_372_036

#: The largest limit of a semaphore, or of attempts.
MAX_COUNT = 2**32 - 1


def wrong_type(value: object, expected: str) -> TypeError:
    """In the words of the native core."""
    return TypeError(f"{type(value).__qualname__!r} object is not an instance of {expected!r}")


def to_seconds(value: Any) -> float:
    """A duration, which is a number of seconds or a `datetime.timedelta`."""
    # A bool is a number to Python, so `timeout=True` would silently mean one second.
    if isinstance(value, bool):
        raise TypeError("expected seconds, not a bool: use blocking=False or try_acquire() to avoid waiting")

    number = value.total_seconds() if hasattr(value, "total_seconds") else value
    # `float` alone would also read a text.
    if not (hasattr(number, "__float__") or hasattr(number, "__index__")):
        raise TypeError(f"expected a number of seconds or a timedelta, not {type(value).__name__}")
    seconds = float(number)
    # Less than half a microsecond is rounded to zero.
    if not -5e-7 < seconds < MAX_SECONDS:
        raise ValueError(f"a duration of {seconds:g} s is negative, infinite or not a number")
    return seconds


def to_optional_seconds(value: Any) -> float | None:
    return None if value is None else to_seconds(value)


def to_timeout(value: Any) -> float | None:
    """A timeout by the rules of `threading`. It is None for -1, which waits forever."""
    if isinstance(value, (int, float)):
        if value == -1:
            return None
        if value > TIMEOUT_MAX:
            raise OverflowError("the timeout is too large: pass -1 to wait without a limit")
    return to_seconds(value)


def is_bool(value: object) -> bool:
    return isinstance(value, (bool, get_if_imported("numpy", "bool_") or bool))


def to_bool(value: object) -> bool:
    if not is_bool(value):
        raise wrong_type(value, "bool")
    return bool(value)


def to_count(value: Any) -> int:
    count = int(operator.index(value))
    if not 0 <= count <= MAX_COUNT:
        raise OverflowError("out of range integral type conversion attempted")
    return count


def to_text(value: object) -> str:
    """A plain `str`, also of a member of an enum. It raises `UnicodeEncodeError` for a lone surrogate."""
    if not isinstance(value, str):
        raise wrong_type(value, "str")
    return str.encode(value).decode()


def to_name(value: object) -> str:
    """A name or a key, with advice for the two things that people pass by mistake."""
    if not isinstance(value, str):
        if callable(value):
            raise TypeError(
                "this needs a key or a name, but got a function: as a decorator, write "
                '@store.once("pay/{order}") or @store.lock("etl/nightly")'
            )
        if hasattr(value, "__fspath__"):
            raise TypeError("a name must be a string, not a file path: pass leaselock.escape(str(path))")
    return to_text(value)


def to_list(value: Any) -> list[Any]:
    """The items of a sequence."""
    if isinstance(value, str):
        raise TypeError("expected a list, not a string, whose characters would be its items")
    if isinstance(value, DICTS) or not hasattr(value, "__getitem__"):
        raise wrong_type(value, "Sequence")
    return list(value)


def to_pairs(value: dict[str, str] | None) -> list[tuple[str, str]]:
    """The items of a dict of texts, in order."""
    if value is None:
        return []
    if not isinstance(value, DICTS):
        raise wrong_type(value, "dict")
    return sorted([(to_text(name), to_text(text)) for name, text in value.items()])


def to_bytes(value: Any) -> bytes:
    """The content of `bytes`, or of any other buffer such as a `bytearray`."""
    if isinstance(value, bytes):
        return value
    try:
        # `bytes(value)` would also turn the number 5 into five zeros, and accept a list.
        return memoryview(value).tobytes()
    except TypeError:
        raise TypeError(f"expected bytes, not {type(value).__name__}") from None


def to_json(value: object) -> str:
    import json

    # By default, Python writes `NaN` and `Infinity`, which are not JSON. The text is stored as it is,
    # and escapes would make it up to three times as long.
    return to_text(json.dumps(value, allow_nan=False, ensure_ascii=False, default=_plain_scalar))


def _plain_scalar(value: Any) -> Any:
    """Turn a bool or a number of NumPy, such as the sum of a column, into that of Python."""
    if isinstance(value, get_if_imported("numpy", "generic") or ()):
        # By its class, a `timedelta64` is an integer too, but it would lose its unit.
        if value.dtype.kind in "biu":
            return value.item()
        if value.dtype.kind == "f":
            return float(value)  # `item` would leave a `longdouble` as it is.
    raise TypeError(f"Object of type {type(value).__name__} is not JSON serializable")


def operator_request(what: str, expect: Any, force: bool, reason: str | None, by: str | None) -> dict[str, Any]:
    """The arguments of `break_lease` and `forget`. `what` is what the token would belong to.

    The lock can change hands between the moment when an operator looks at it and the moment when they
    act. The token makes sure that they hit only what they have seen, so doing without it has to be
    explicit. If both are given, the token applies.
    """
    is_forced = to_bool(force)
    token = None if expect is None else int(operator.index(expect))
    if token is not None and token < 0:
        raise OverflowError("a token cannot be negative")
    # A number that is no valid token selects nothing, even with `force`.
    selects_something = is_forced if token is None else token <= MAX_TOKEN
    if not selects_something:
        raise ValueError(f"pass expect=TOKEN of the {what}, or force=True")
    texts = {name: None if text is None else to_text(text) for name, text in (("reason", reason), ("by", by))}
    return {"expect": token, **texts}


def pickled_call(function: Any, *arguments: Any, named: dict[str, Any] | None = None) -> tuple[Any, ...]:
    """The value of a `__reduce__`.

    We never pickle state. A pickle holds the call that made the object, such as `store.lock("x", ttl=30)`,
    and the process that loads it makes that call again.
    """
    import functools

    # `__reduce__` has no place for keyword arguments, so we bind them to the function.
    return functools.partial(function, **(named or {})), arguments

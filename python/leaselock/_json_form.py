"""The JSON form of common types that JSON lacks, such as those in a database row."""

from __future__ import annotations

import collections

from ._arguments import DICTS, NotJson

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any


def json_form(value: Any) -> Any:
    """Convert the parts of `value` that have a standard JSON form. Other parts are left for `to_json` to refuse."""
    if value is None or isinstance(value, (str, int, float)):
        return value
    if isinstance(value, (list, tuple)):
        return [json_form(item) for item in value]
    # The items of Django's `QueryDict`, for example, show only the last value of each key.
    if isinstance(value, DICTS) and dict(value.items()) == value:
        return {key: json_form(item) for key, item in value.items()}

    import dataclasses
    import datetime
    import decimal
    import enum
    import uuid

    if isinstance(value, (datetime.date, datetime.time)) and value == value:  # pandas' `NaT` is a `datetime` too.
        return value.isoformat()
    if isinstance(value, uuid.UUID) or (isinstance(value, decimal.Decimal) and value.is_finite()):
        return str(value)
    if isinstance(value, enum.Enum):
        return json_form(value.value)
    if is_pydantic(value):
        return pydantic_forms(value)[1]
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        return {field.name: json_form(getattr(value, field.name)) for field in dataclasses.fields(value)}
    return value


def is_pydantic(value: object) -> bool:
    """Return True for pydantic's models and dataclasses, and for its own types such as `HttpUrl`."""
    return hasattr(type(value), "__pydantic_serializer__")


def pydantic_forms(value: Any) -> tuple[Any, Any]:
    """Return what pydantic dumps for `value` in its Python mode and in its JSON mode.

    Raises `TypeError` if there's no JSON form, or if that would damage the value.
    """

    def dump(mode: str) -> Any:
        if hasattr(value, "model_dump"):  # A model may override it.
            return value.model_dump(mode=mode)
        return value.__pydantic_serializer__.to_python(value, mode=mode)

    try:
        dumped = dump("python")
        _refuse_damage(dumped)
        return dumped, dump("json")
    except ValueError as error:
        raise NotJson(f"pydantic cannot write this {type(value).__name__} as JSON") from error


def _refuse_damage(dumped: Any) -> None:
    import math

    # pydantic would write every secret as the same asterisks, consume an iterator, and may write NaN as null.
    if hasattr(dumped, "get_secret_value") or hasattr(dumped, "__next__"):
        raise NotJson(f"Object of type {type(dumped).__name__} is not JSON serializable")
    if isinstance(dumped, float) and not math.isfinite(dumped):
        raise NotJson("NaN and infinity are not JSON serializable")
    if isinstance(dumped, DICTS):
        dumped = list(dumped.items())
    if isinstance(dumped, (list, tuple, set, frozenset, collections.deque)):
        for part in dumped:
            _refuse_damage(part)

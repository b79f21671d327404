"""Makes the names of locks, and the keys and fingerprints of `Once`, from a program's values.

A key decides whether work is skipped, so two mistakes are costly. If different calls get the same
key, the second customer receives the receipt of the first and is never charged. If equal calls get
different keys, a retry charges twice. Python turns any value into text without complaint, including
`None` and objects that print their memory address. So this module accepts only values whose text
identifies them, in every process, and refuses the others before any work runs.
"""

from __future__ import annotations

from . import _leaselock
from ._arguments import DICTS
from ._calls import checked
from ._public_names import without_annotations
from .errors import InvalidName

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Callable, Collection, Mapping

#: How Python prints an object that has no text of its own: `<shop.Order object at 0x7f3a…>`.
MEMORY_ADDRESS = r"<.* at 0x[0-9a-fA-F]+.*>"


@without_annotations
def escape(text: str | bytes) -> str:
    """Escape any string into a valid part of a lock's name or a key.

    A name is a path whose parts are separated by slashes. Use this for a part
    that comes from user input, such as an email address or a URL. Different
    strings never give the same part. An empty string raises `InvalidName`,
    because it usually stands for a missing value, which many callers would
    share.

    >>> "pages/" + escape("https://example.com/a b")
    'pages/https=3A=2F=2Fexample.com=2Fa=20b'

    The result has at most 150 bytes, because a long string is replaced by its
    beginning and its SHA-256 digest. The Rust library and `leaselock escape`
    give the same result.

    If a name has two escaped parts, put a slash between them. Otherwise "ab"
    and "c" would give the same name as "a" and "bc".

    If you use a lock as a decorator, write `{url:escape}` in the lock's name to
    escape the function's `url` argument.
    """
    if isinstance(text, str):
        # Python's text can contain lone surrogates, for example in file names.
        text = text.encode("utf-8", "surrogatepass")
    if not isinstance(text, bytes):
        raise TypeError(f"expected str or bytes, not {type(text).__name__}")
    return checked(_leaselock.escape_bytes(text))


def refuse_missing_value(key: str) -> None:
    """Raise `InvalidName` if the key has a word such as "None"."""
    checked(_leaselock.check_key(key))


def check_key(key: str) -> None:
    """Refuse a key that the program has built wrongly.

    We see only the finished text here, so we look for the traces of three mistakes: a field that
    was never filled in, a missing value, and an object that has no text of its own.
    """
    import re

    # Few keys have these brackets, and compiling a pattern takes longer than a payment.
    if "{" in key and re.search(r"\{[A-Za-z_][^{}]*\}", key):
        raise InvalidName(f"only a decorator fills in {key!r}, so all callers would share one result: use an f-string")
    refuse_missing_value(key)
    if "<" in key and re.search(MEMORY_ADDRESS, key):
        raise InvalidName(f"the key {key!r} contains the memory address of an object: use the object's id instead")


class Template:
    """A name or key with fields such as `{order}`, filled from a decorated function's arguments.

    It is stricter than `str.format`, because two different calls must never get the same key by
    accident.
    """

    def __init__(self, text: str, parameters: Collection[str], function: str) -> None:
        import string

        self.text = text
        # Each piece is a literal text, and the field after it with its format and conversion.
        self._pieces = list(string.Formatter().parse(text))
        self.fields = fields_of(text)

        # Both mistakes are reported when the function is decorated, and not at its first call.
        for name in self.fields:
            if name not in parameters:
                raise ValueError(f"{text!r} names {name!r}, which is not an argument of {function}")
        for (_, before, _, _), (between, after, _, _) in zip(self._pieces, self._pieces[1:], strict=False):
            if before is not None and after is not None and not between:
                raise ValueError(f"{text!r} needs a '/' between its fields: 1 and 23 would be the same as 12 and 3")

    def fill(self, arguments: Mapping[str, Any], check: Callable[[str], None] | None = None) -> str:
        """The name for one call. Raises `InvalidName` if a value does not identify the work.

        `check` gets the name without the texts that were escaped. Those come from users, who may
        call themselves "None" or "j.null".
        """
        import string

        filled = unescaped = ""
        for index, (literal, field, spec, conversion) in enumerate(self._pieces):
            filled += literal
            unescaped += literal
            if field is None:
                continue
            value, _ = string.Formatter().get_field(field, (), arguments)
            text = self._text_of(field, value, spec or "", conversion)

            # In "{a}/{b}", the values ("x/y", "z") and ("x", "y/z") would give the same key. That
            # cannot happen if each text ends where its separator first occurs. Numbers, dates and
            # UUIDs end by their own form, and the last field ends with the key.
            later = self._pieces[index + 1 :]
            is_free_text = conversion or spec == "escape" or not has_fixed_form(value)
            if is_free_text and any(piece[1] is not None for piece in later):
                separator = later[0][0]
                if (text + separator).index(separator) < len(text):
                    advice = f"separate the fields with '/', and write {{{field}:escape}}"
                    raise self._refusal(field, f"is {text!r}, which contains the separator {separator!r}", advice)
            filled += text
            unescaped += "…" if spec == "escape" and isinstance(value, (str, bytes)) else text
        if check is not None:
            check(unescaped)
        return filled

    def _text_of(self, field: str, value: Any, spec: str, conversion: str | None) -> str:
        """The text for one field, which is written `{field!conversion:spec}` in the template."""
        import datetime
        import enum
        import pathlib
        import re
        import string

        if isinstance(value, enum.Enum) and not conversion:
            value = value.value  # The text of a member differs between versions of Python.
        if value is None:
            raise self._refusal(field, "is None", "check for the missing value before the call")
        if spec == "escape" and isinstance(value, (str, bytes)) and value:
            # Users may write anything, even "None". But JavaScript sends these for a missing value.
            whole = value.decode("latin-1") if isinstance(value, bytes) else value
            if whole in ("undefined", "null", "[object Object]"):
                raise self._refusal(field, f"is {value!r}", "correct the client, which sends a missing value")
            return escape(value)
        if isinstance(value, datetime.datetime) and value.tzinfo and not (spec or conversion):
            value = value.astimezone(datetime.timezone.utc)  # One instant has many texts.
        if isinstance(value, pathlib.PurePath) and not conversion:
            value = value.as_posix()  # With backslashes, Windows would get another name than Linux.
        if conversion:
            value = string.Formatter().convert_field(value, conversion)
        elif not (has_fixed_form(value) or isinstance(value, (str, pathlib.PurePath))):
            # The text of another type may differ for equal values, as with sets and floats, or be
            # equal for different ones. With a conversion, the program has vouched for it.
            advice = f"name its id, as in {{{field}.id}}, or write {{{field}!s}} if its str() is its id"
            raise self._refusal(field, f"is a {type(value).__name__}, whose string form may not identify it", advice)

        text = format(value, "" if spec == "escape" else spec)
        # A missing value may have become text before it reached us.
        if text.strip() in ("", "None"):
            raise self._refusal(field, f"is {text!r}", "check for the missing value before the call")
        if re.search(MEMORY_ADDRESS, text):
            raise self._refusal(field, "contains a memory address", f"name its id, as in {{{field}.id}}")
        return escape(text) if spec == "escape" else text

    def _refusal(self, field: str, fault: str, advice: str) -> InvalidName:
        return InvalidName(f"{field} in {self.text!r} {fault}, so different calls could share one name: {advice}")


def fields_of(text: str) -> list[str]:
    """The arguments that a template names: `order` for `pay/{order.id}`."""
    import string

    fields = [field for _, field, _, _ in string.Formatter().parse(text) if field is not None]
    return [field.replace("[", ".").split(".")[0] for field in fields]


def has_fixed_form(value: Any) -> bool:
    """Whether it is an integer, a date or a UUID, whose text is the same in every process."""
    import datetime
    import numbers
    import uuid

    return isinstance(value, (numbers.Integral, datetime.date, uuid.UUID))


def fingerprint_json(request: Any) -> str:
    """A request as JSON, which the library makes canonical and digests.

    `json.dumps` alone would not do, because it cannot write a `Decimal` as a number.
    """
    import decimal
    import json
    import math

    if isinstance(request, DICTS):
        members = []
        for key, value in request.items():
            name = fingerprint_json(key)
            members.append((name if name.startswith('"') else json.dumps(name)) + ":" + fingerprint_json(value))
        # The library sorts too, but not JSON that has no canonical form.
        return "{" + ",".join(sorted(members)) + "}"
    if isinstance(request, (list, tuple)):
        return "[" + ",".join(map(fingerprint_json, request)) + "]"
    if isinstance(request, (float, decimal.Decimal)) and not math.isfinite(request):
        raise ValueError(f"a fingerprint cannot contain {request}, which is not valid JSON: pass None or a string")
    if isinstance(request, decimal.Decimal):
        return str(request)
    if request is None or isinstance(request, (str, int, float)):
        return json.dumps(request)
    return fingerprint_json(_plain(request))


def _plain(value: Any) -> Any:
    """What stands in a fingerprint for a value that JSON lacks.

    There is no fallback to `str` or `repr`, which could differ for equal requests.
    """
    import dataclasses
    import enum
    import numbers

    if isinstance(value, enum.Enum):
        return value.value
    if isinstance(value, numbers.Integral):  # An integer of NumPy.
        return int(value)
    if has_fixed_form(value):
        return str(value)
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        return dataclasses.asdict(value)
    if hasattr(value, "model_dump"):  # A model of pydantic.
        return value.model_dump()
    raise TypeError(
        f"a fingerprint cannot contain a {type(value).__name__}: use strings, numbers, dates, UUIDs, "
        "and lists, dicts or dataclasses of them"
    )

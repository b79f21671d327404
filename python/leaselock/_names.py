"""Builds lock names, and `Once` keys and fingerprints, from user values.

A key decides whether work is skipped, so two mistakes are costly:

- If different calls get the same key, a second customer receives the first
  customer's receipt and is never charged.
- If equal calls get different keys, a retry charges twice.

Python will convert any value to a string, including `None` and objects that
print their memory address. This module only accepts values whose string
form identifies them in every process. It rejects anything else before any
work runs.
"""

from __future__ import annotations

from . import _leaselock
from ._arguments import DICTS
from ._calls import checked
from ._json_form import is_pydantic, pydantic_forms
from ._public_names import without_annotations
from .errors import InvalidName

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Callable, Collection, Mapping

#: Matches Python's default `repr` for objects, such as `<shop.Order object at 0x7f3a…>`.
MEMORY_ADDRESS = r"<.* at 0x[0-9a-fA-F]+.*>"


@without_annotations
def escape(text: str | bytes) -> str:
    """Escape any string for use as one part of a lock name or key.

    A name is a path of slash-separated parts. Use this for any part that comes
    from user input, such as an email address or a URL. Different strings never
    give the same result. An empty string raises `InvalidName`, because it
    usually means a missing value, and many callers would end up sharing the
    name.

    >>> "pages/" + escape("https://example.com/a b")
    'pages/https=3A=2F=2Fexample.com=2Fa=20b'

    The result is at most 150 bytes: a long string is replaced with a prefix of
    it plus its SHA-256 digest. The Rust library and `leaselock escape` give the
    same result.

    If a name has two escaped parts, put a slash between them. Otherwise "ab"
    and "c" would give the same name as "a" and "bc".

    When using a lock as a decorator, write `{url:escape}` in the lock's name to
    escape the function's `url` argument.
    """
    if isinstance(text, str):
        # Python strings can contain lone surrogates, for example in file names.
        text = text.encode("utf-8", "surrogatepass")
    if not isinstance(text, bytes):
        raise TypeError(f"expected str or bytes, not {type(text).__name__}")
    return checked(_leaselock.escape_bytes(text))


def check_key(key: str, template: str | None = None) -> None:
    """Raise `InvalidName` if the key looks like it was built incorrectly.

    We only see the final string, so we look for signs of three mistakes: a
    variable that was never filled in, a missing value, and an object's default
    `repr`. If a decorator built the key, we look for variables only in its
    `template`, since the values that it filled in are data.
    """
    import re

    checked(_leaselock.check_key(key, key if template is None else template))
    # Check for the bracket first. Few keys have one, and compiling a regex takes longer than running a payment.
    if "<" in key and re.search(MEMORY_ADDRESS, key):
        raise InvalidName(f"the key {key!r} contains the memory address of an object: use the object's id instead")


class Template:
    """A name or key with fields such as `{order}`.

    Fields are filled in from a decorated function's arguments. The rules are
    stricter than `str.format`'s, because two different calls must never get the
    same key by accident.
    """

    def __init__(self, text: str, parameters: Collection[str], function: str) -> None:
        import string

        self.text = text
        # Each piece is a tuple of (literal text, following field, format spec, conversion).
        self._pieces = list(string.Formatter().parse(text))
        self.fields = fields_of(text)

        # Report both of these mistakes at decoration time, rather than on the first call.
        for name in self.fields:
            if name not in parameters:
                raise ValueError(f"{text!r} names {name!r}, which is not an argument of {function}")
        for (_, before, _, _), (between, after, _, _) in zip(self._pieces, self._pieces[1:], strict=False):
            if before is not None and after is not None and not between:
                raise ValueError(f"{text!r} needs a '/' between its fields: 1 and 23 would be the same as 12 and 3")

    def fill(self, arguments: Mapping[str, Any], check: Callable[[str, str], None] | None = None) -> str:
        """Return the name for one call.

        Raises `InvalidName` if a value doesn't identify the work.

        `check` is passed the name with the escaped strings left out. Those come
        from end users, who may call themselves "None" or "j.null". It's also
        passed the name with all values left out.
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

            # In "{a}/{b}", the values ("x/y", "z") and ("x", "y/z") would give the same key. To prevent that, each
            # value must end at the first occurrence of the separator that follows it. Numbers, dates and UUIDs are
            # exempt because they're self-delimiting, and so is the last field, which ends with the key.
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
            check(unescaped, "".join(text if field is None else text + "…" for text, field, _, _ in self._pieces))
        return filled

    def _text_of(self, field: str, value: Any, spec: str, conversion: str | None) -> str:
        """Format the value for one `{field!conversion:spec}` in the template."""
        import datetime
        import enum
        import pathlib
        import re
        import string

        if isinstance(value, enum.Enum) and not conversion:
            value = value.value  # A member's string form varies between Python versions.
        if value is None:
            raise self._refusal(field, "is None", "check for the missing value before the call")
        if spec == "escape" and isinstance(value, (str, bytes)) and value:
            # End users may enter anything, even "None". But JavaScript clients send these strings for a missing value.
            whole = value.decode("latin-1") if isinstance(value, bytes) else value
            if whole in ("undefined", "null", "[object Object]"):
                raise self._refusal(field, f"is {value!r}", "correct the client, which sends a missing value")
            return escape(value)
        if isinstance(value, datetime.datetime) and value.tzinfo and not (spec or conversion):
            value = value.astimezone(datetime.timezone.utc)  # The string form depends on the time zone.
        if isinstance(value, pathlib.PurePath) and not conversion:
            value = value.as_posix()  # Backslashes would give Windows a different name from Linux.
        if conversion:
            value = string.Formatter().convert_field(value, conversion)
        elif not (has_fixed_form(value) or isinstance(value, (str, pathlib.PurePath))):
            # For other types, equal values may have different string forms (as with sets and floats), or different
            # values may share one. An explicit conversion means that the user has vouched for the string form.
            advice = f"use its id, as in {{{field}.id}}, or write {{{field}!s}} if its str() is its id"
            raise self._refusal(field, f"is a {type(value).__name__}, whose string form may not identify it", advice)

        text = format(value, "" if spec == "escape" else spec)
        # A missing value may have been converted to a string before it reached us.
        if text.strip() in ("", "None"):
            raise self._refusal(field, f"is {text!r}", "check for the missing value before the call")
        if re.search(MEMORY_ADDRESS, text):
            raise self._refusal(field, "contains a memory address", f"use the object's id, as in {{{field}.id}}")
        return escape(text) if spec == "escape" else text

    def _refusal(self, field: str, fault: str, advice: str) -> InvalidName:
        return InvalidName(f"{field} in {self.text!r} {fault}, so different calls could share one name: {advice}")


def fields_of(text: str) -> list[str]:
    """Return the arguments a template uses, such as `order` for `pay/{order.id}`."""
    import string

    fields = [field for _, field, _, _ in string.Formatter().parse(text) if field is not None]
    return [field.replace("[", ".").split(".")[0] for field in fields]


def has_fixed_form(value: Any) -> bool:
    """Return whether `value` is an integer, a date or a UUID.

    These have the same string form in every process.
    """
    import datetime
    import numbers
    import uuid

    return isinstance(value, (numbers.Integral, datetime.date, uuid.UUID))


def fingerprint_json(request: Any) -> str:
    """Return a request as JSON, for the Rust library to canonicalise and hash.

    We can't just use `json.dumps`, because it can't write a `Decimal` as a
    number.
    """
    import decimal
    import json
    import math

    if isinstance(request, DICTS):
        members = []
        for key, value in request.items():
            name = fingerprint_json(key)
            members.append((name if name.startswith('"') else json.dumps(name)) + ":" + fingerprint_json(value))
        # The Rust library sorts members too, except in JSON that has no canonical form.
        return "{" + ",".join(sorted(members)) + "}"
    if isinstance(request, (list, tuple)):
        return "[" + ",".join(map(fingerprint_json, request)) + "]"
    if isinstance(request, (float, decimal.Decimal)) and not math.isfinite(request):
        raise ValueError(f"a fingerprint cannot contain {request}, which is not valid JSON: pass None or a string")
    if isinstance(request, decimal.Decimal):
        return str(request)
    if request is None or isinstance(request, (str, int, float)):
        return json.dumps(request)
    try:
        return fingerprint_json(_plain(request))
    except TypeError:
        if not is_pydantic(request):
            raise
    return fingerprint_json(_merged(*pydantic_forms(request)))


def _merged(dumped: Any, written: Any) -> Any:
    """Merge a model's two `pydantic_forms`, using the JSON form only for parts such as a URL, which have no other."""
    import collections
    import decimal

    if isinstance(dumped, DICTS) and isinstance(written, DICTS) and len(dumped) == len(written):
        return dict(zip(written, map(_merged, dumped.values(), written.values()), strict=True))
    is_sequence = isinstance(dumped, (list, tuple, collections.deque))
    if is_sequence and isinstance(written, list) and len(dumped) == len(written):
        return list(map(_merged, dumped, written))
    if isinstance(dumped, (set, frozenset)) and isinstance(written, list):  # The order differs between processes.
        if any(isinstance(member, (list, dict)) for member in written):  # It may have been a set too.
            raise TypeError("a fingerprint cannot contain a set of collections or models: use a list")
        return sorted(written, key=fingerprint_json)
    return dumped if isinstance(dumped, (str, int, float, decimal.Decimal)) or has_fixed_form(dumped) else written


def _plain(value: Any) -> Any:
    """Convert a value that JSON doesn't support, for use in a fingerprint.

    There's no fallback to `str` or `repr`, which could differ for equal
    requests. Stored digests depend on these forms, so they must never change.
    """
    import dataclasses
    import datetime
    import enum
    import numbers

    if isinstance(value, enum.Enum):
        return value.value
    if isinstance(value, numbers.Integral):  # A NumPy integer.
        return int(value)
    if has_fixed_form(value) or isinstance(value, datetime.time):
        return str(value)
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        return dataclasses.asdict(value)
    if hasattr(value, "model_dump"):  # A pydantic model.
        return value.model_dump()
    raise TypeError(
        f"a fingerprint cannot contain a {type(value).__name__}: use strings, numbers, dates, UUIDs, "
        "and lists, dicts or dataclasses of them"
    )

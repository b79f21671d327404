"""Collects a batch's items from an iterable that may be endless."""

from __future__ import annotations

from ._leaselock import MAX_LIST_BYTES, MAX_LIST_ITEMS
from .errors import InvalidOptions

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, Callable, Iterable

HINT = "check that the list ends, or split it among several prefixes"


def list_within_limits(items: Iterable[Any], text_of: Callable[[Any, int], str]) -> tuple[list[Any], list[str]]:
    """Return `items` and their texts as lists, or raise as soon as they exceed a batch's limits.

    The Rust library has the same limits, but only sees a complete list.
    """
    listed = []
    texts = []
    size = 0
    for number, item in enumerate(items, 1):
        if number > MAX_LIST_ITEMS:
            raise InvalidOptions(f"the list has more than {MAX_LIST_ITEMS} items: {HINT}")
        text = text_of(item, number)
        size += len(text.encode())
        if size > MAX_LIST_BYTES:
            raise InvalidOptions(f"the list is larger than {MAX_LIST_BYTES >> 20} MiB: {HINT}")
        listed.append(item)
        texts.append(text)
    return listed, texts

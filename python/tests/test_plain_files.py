"""Tests that a plain file in a directory store never reads as missing."""

import asyncio
from pathlib import Path

import pytest
from conftest import unix_only

import leaselock


@unix_only
def test_plain_file_is_an_error_for_every_read(store: leaselock.Store, tmp_path: Path) -> None:
    objects = store.objects()
    assert objects.read("watermark.json") is None

    (tmp_path / "locks/watermark.json").write_text("[1]")

    with pytest.raises(leaselock.UnreadableRecord):
        objects.read("watermark.json")
    with pytest.raises(leaselock.UnreadableRecord):
        asyncio.run(objects.read_async("watermark.json"))
    with pytest.raises(leaselock.UnreadableRecord):
        objects.update("watermark.json", lambda _: None)

"""Writes a generated page, or checks that the committed copy is up to date."""

import difflib
import sys

from markdown_blocks import ROOT


def write_or_check(name, text, only_check):
    page = ROOT / name
    if not only_check:
        page.write_text(text)
        return
    committed = page.read_text()
    if committed != text:
        sys.stdout.writelines(
            difflib.unified_diff(committed.splitlines(True), text.splitlines(True), name, "generated")
        )
        sys.exit(f"{name} is out of date. `./test update-references` generates it again.")

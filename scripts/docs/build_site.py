#!/usr/bin/env python3
"""Builds the documents into a site in target/site, with mdBook.

The pages link to each other, and to examples and recipes, by their paths in the repository. mdBook
only publishes one folder, so this first copies the pages and all that they link to into a folder with
the same layout. The table of contents comes from docs/README.md, so that there is only one.
"""

import html
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

from markdown_blocks import ROOT, pages_for_users

CONTENTS = ROOT / "docs/README.md"
BOOK = ROOT / "target/book"
SOURCES = BOOK / "src"

SETTINGS = """\
[book]
title = "leaselock"
description = "Distributed locks with no lock server"
language = "en"

[build]
build-dir = "../site"
create-missing = false
# By default each README.md becomes an index.html, and the links to it break.
use-default-preprocessors = false

[output.html]
no-section-label = true
# Smart punctuation would turn the two hyphens of an option into a dash.
smart-punctuation = false
# The playground does not have this crate.
playground.runnable = false
"""


def table_of_contents():
    """Returns mdBook's SUMMARY.md, and the pages that it lists."""
    summary = "[leaselock](README.md)\n[Contents](docs/README.md)\n"
    pages = [ROOT / "README.md", CONTENTS]
    for line in CONTENTS.read_text().splitlines():
        if line.startswith("## "):
            summary += f"\n{line[1:]}\n\n"
        elif item := re.match(r"- \[(.+?)\]\((\S+?\.md)\)", line):
            page = (CONTENTS.parent / item[2]).resolve()
            pages.append(page)
            summary += f"- [{item[1]}]({page.relative_to(ROOT)})\n"
    return summary, pages


def linked_files(page):
    """The files and folders of the repository that a page links to. The check of the links reports missing ones."""
    for target in re.findall(r"\]\(([^)#:\s]+)[)#]", page.read_text()):
        path = (page.parent / target).resolve()
        if path.exists():
            yield path


def publish(path):
    copy = SOURCES / path.relative_to(ROOT)
    if path.is_file():
        copy.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(path, copy)
        return
    # A static site has no page for a folder, so we write a list of its files.
    names = sorted(name for name in os.listdir(path) if not name.startswith((".", "__")) and not name.endswith(".md"))
    for name in names:
        publish(path / name)
    items = "".join(f'<li><a href="{html.escape(name)}">{html.escape(name)}</a>' for name in names)
    copy.mkdir(parents=True, exist_ok=True)
    (copy / "index.html").write_text(f"<!doctype html><title>{path.name}</title><ul>{items}</ul>")


def main():
    summary, pages = table_of_contents()
    linked = {path for page in pages for path in linked_files(page)}
    wanted = {*pages_for_users(), *(path for path in linked if path.suffix == ".md")}
    if unlisted := sorted(str(page.relative_to(ROOT)) for page in wanted - set(pages)):
        sys.exit(f"docs/README.md does not list these pages, so the site would lack them: {', '.join(unlisted)}")

    shutil.rmtree(BOOK, ignore_errors=True)
    for path in {*pages, *linked}:
        publish(path)
    (SOURCES / "SUMMARY.md").write_text(summary)
    (BOOK / "book.toml").write_text(SETTINGS)
    subprocess.run(["mdbook", "build", BOOK], check=True)
    print(f"the site is in {Path('target/site/index.html')}")


if __name__ == "__main__":
    main()

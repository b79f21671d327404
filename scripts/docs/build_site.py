#!/usr/bin/env python3
"""Builds the documentation site in target/site, using mdBook and rustdoc.

Pages link to each other, and to examples and recipes, by repository path. mdBook only publishes a single directory, so
we first copy the pages and everything they link to into a directory with the same layout. The table of contents is
generated from docs/README.md, so there's only one to maintain.

The API references aren't in the repository, so they're added only to the site. `./test site` generates three of them in
target/references before it runs this script.
"""

import html
import os
import re
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path

from markdown_blocks import ROOT, pages_for_users

CONTENTS = ROOT / "docs/README.md"
BOOK = ROOT / "target/book"
SOURCES = BOOK / "src"
SITE = ROOT / "target/site"
GENERATED = ROOT / "target/references"

#: The section that the site's table of contents gains, just before "Internals".
API_REFERENCES = """\
## API reference

- [Command reference](reference/command.md)
- [Python reference](reference/python.md)
- [Node.js reference](reference/node.md)
- [Rust reference](reference/rust.md)

"""

#: mdBook's sidebar can list only pages, so this one leads to rustdoc.
RUST_PAGE = """\
# Rust reference

The Rust API is documented in the crate itself, including each function's errors and cancel safety.

**[Read it on this site.](../../rustdoc/leaselock/index.html)**
"""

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
additional-css = ["site.css"]
additional-js = ["site.js"]

[output.html.search]
# By default a section is found if it has any word of the query, and the most common words decide the order.
use-boolean-and = true

# A user who searches wants the pages for users, which these long ones would crowd out.
[output.html.search.chapter]
"docs/internals" = { enable = false }
"docs/internals/performance.md" = { enable = true }
"ARCHITECTURE.md" = { enable = false }
"cli/ARCHITECTURE.md" = { enable = false }
"node/ARCHITECTURE.md" = { enable = false }
"python/ARCHITECTURE.md" = { enable = false }
"CHANGELOG.md" = { enable = false }
"CONTRIBUTING.md" = { enable = false }
"localstack" = { enable = false }
"packaging" = { enable = false }
"verify" = { enable = false }
"""


def contents_with_references() -> str:
    """Returns the site's version of docs/README.md."""
    before, heading, after = CONTENTS.read_text().partition("## Internals\n")
    return before + API_REFERENCES + heading + after


def references() -> dict[Path, str]:
    """Returns the text of each page that only the site has, by the path it would have in the repository."""
    texts = {name: (GENERATED / name).read_text() for name in ["command.md", "python.md", "node.md"]}
    texts["rust.md"] = RUST_PAGE
    return {ROOT / "docs/reference" / name: text for name, text in texts.items()}


def table_of_contents(contents):
    """Returns mdBook's SUMMARY.md, and the pages that it lists."""
    summary = "[leaselock](README.md)\n[Contents](docs/README.md)\n"
    pages = [ROOT / "README.md", CONTENTS]
    for line in contents.splitlines():
        if line.startswith("## "):
            summary += f"\n{line[1:]}\n\n"
        elif item := re.match(r"- \[(.+?)\]\((\S+?\.md)\)", line):
            page = (CONTENTS.parent / item[2]).resolve()
            pages.append(page)
            summary += f"- [{item[1]}]({page.relative_to(ROOT)})\n"
    return summary, pages


def linked_files(page):
    """Yields the repository files and directories that a page links to. Missing ones are left to the link checker."""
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
    # A static site has no directory listings, so generate one.
    names = sorted(name for name in os.listdir(path) if not name.startswith((".", "__")) and not name.endswith(".md"))
    for name in names:
        publish(path / name)
    items = "".join(f'<li><a href="{html.escape(name)}">{html.escape(name)}</a>' for name in names)
    copy.mkdir(parents=True, exist_ok=True)
    (copy / "index.html").write_text(f"<!doctype html><title>{path.name}</title><ul>{items}</ul>")


def build_rustdoc():
    """Runs rustdoc on the library with the features that docs.rs uses, and returns the output directory."""
    manifest = tomllib.loads((ROOT / "Cargo.toml").read_text())
    features = ",".join(manifest["package"]["metadata"]["docs"]["rs"]["features"])
    # Use a separate directory, because target/doc may also contain our test-only crates.
    build = ROOT / "target/site-rustdoc"
    command = ["cargo", "doc", "-q", "--locked", "--no-deps", "-p", "leaselock", "--features", features]
    subprocess.run([*command, "--target-dir", build], cwd=ROOT, check=True)
    return build / "doc"


def main():
    contents, generated = contents_with_references(), references()
    summary, listed = table_of_contents(contents)
    pages = [page for page in listed if page not in generated]
    linked = {path for page in pages for path in linked_files(page)}
    wanted = {*pages_for_users(), *(path for path in linked if path.suffix == ".md")}
    if unlisted := sorted(str(page.relative_to(ROOT)) for page in wanted - set(pages)):
        sys.exit(f"docs/README.md does not list these pages, so the site would lack them: {', '.join(unlisted)}")

    shutil.rmtree(BOOK, ignore_errors=True)
    for path in {*pages, *linked}:
        publish(path)
    for page, text in {**generated, CONTENTS: contents}.items():
        (SOURCES / page.relative_to(ROOT)).write_text(text)
    (SOURCES / "SUMMARY.md").write_text(summary)
    (BOOK / "book.toml").write_text(SETTINGS)
    for name in ["site.css", "site.js"]:
        shutil.copy(Path(__file__).with_name(name), BOOK)
    subprocess.run(["mdbook", "build", BOOK], check=True)
    shutil.copytree(build_rustdoc(), SITE / "rustdoc")
    print(f"the site is in {Path('target/site/index.html')}")


if __name__ == "__main__":
    main()

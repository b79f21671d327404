#!/usr/bin/env python3
"""Prints the licences of all dependencies in a program or an addon: packaging/licences.py CRATE TARGET"""

import json
import pathlib
import subprocess
import sys

crate, target = sys.argv[1:]
# The default of Windows lacks letters in the names of some authors.
sys.stdout.reconfigure(encoding="utf-8")


def cargo(*arguments):
    return subprocess.run(["cargo", *arguments], check=True, capture_output=True, encoding="utf-8").stdout


# Without build dependencies and procedural macros: the result contains no copy of them.
tree = cargo("tree", "-p", crate, "-e", "normal,no-proc-macro", "--prefix", "none", "--target", target)
used = {tuple(line.split()[:2]) for line in tree.splitlines() if line}
metadata = json.loads(cargo("metadata", "--format-version", "1", "--locked"))
texts = {}
without_text = []
for package in metadata["packages"]:
    name = (package["name"], "v" + package["version"])
    if name not in used or package["source"] is None:
        continue
    title = f"{package['name']} {package['version']} ({package['license']})"
    folder = pathlib.Path(package["manifest_path"]).parent
    files = sorted(
        path
        for path in folder.iterdir()
        if path.is_file() and path.name.upper().startswith(("LICENSE", "LICENCE", "COPYING", "NOTICE", "COPYRIGHT"))
    )
    if not files:
        without_text.append(title)
    for path in files:
        texts.setdefault(path.read_text(encoding="utf-8", errors="replace").strip(), []).append(title)

if not texts:
    sys.exit("packaging/licences.py: found no dependencies")
print("leaselock contains the following packages, under these licences.\n")
for text, titles in sorted(texts.items(), key=lambda entry: entry[1]):
    print("=" * 100)
    print("\n".join(sorted(set(titles))))
    print("-" * 100)
    print(text, end="\n\n")
if without_text:
    print("=" * 100)
    print("These packages name their licences, but contain no text of them:")
    print("\n".join(sorted(without_text)))

#!/usr/bin/env python3
"""Prepares maturin's wheels and source distribution for PyPI. Requires the `wheel` program.

It adds to each wheel the licences of the code compiled into it. maturin could include that file, but then every build
machine would have to build cargo-about first.

It also makes the links in the package description absolute. The description is a README with relative links, which work
in a clone and on the site but would be broken on PyPI.
"""

import argparse
import io
import re
import shutil
import subprocess
import tarfile
import tempfile
from pathlib import Path
from urllib.parse import urljoin

LICENCES = "LICENSES-OF-DEPENDENCIES"
#: The target in Markdown's `[text](target)`.
LINK_TARGET = re.compile(r"(?<=\]\()[^)\s]+(?=\))")


def with_absolute_links(text, readme_url):
    return LINK_TARGET.sub(lambda target: urljoin(readme_url, target[0]), text)


def finish_wheel(wheel, out, readme_url, licences):
    with tempfile.TemporaryDirectory() as folder:
        subprocess.run(["wheel", "unpack", "--dest", folder, wheel], check=True, stdout=subprocess.DEVNULL)
        [dist_info] = Path(folder).glob("*/*.dist-info")
        shutil.copy(licences, dist_info / "licenses" / LICENCES)

        metadata = dist_info / "METADATA"
        headers, description = metadata.read_text(encoding="utf-8").split("\n\n", 1)
        description = with_absolute_links(description, readme_url)
        metadata.write_text(f"{headers}\nLicense-File: {LICENCES}\n\n{description}", encoding="utf-8")

        # Repacking also updates the checksums in the wheel's RECORD.
        subprocess.run(["wheel", "pack", "--dest-dir", out, dist_info.parent], check=True, stdout=subprocess.DEVNULL)


def finish_sdist(sdist, out, readme_url):
    """Makes the sdist's links absolute too, because PyPI shows the description of the first file uploaded."""
    with tarfile.open(sdist) as original, tarfile.open(out / sdist.name, "w:gz") as finished:
        for member in original:
            content = original.extractfile(member)
            if Path(member.name).name == "PKG-INFO":
                metadata = with_absolute_links(content.read().decode(), readme_url).encode()
                member.size = len(metadata)
                content = io.BytesIO(metadata)
            finished.addfile(member, content)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--out", type=Path, required=True, help="the folder for the finished packages")
    parser.add_argument("--readme-url", required=True, help="where the README of this version is on the web")
    parser.add_argument("--licences", type=Path, required=True, help="the list from cargo-about")
    parser.add_argument("packages", type=Path, nargs="+")
    arguments = parser.parse_args()
    for package in arguments.packages:
        if package.suffix == ".whl":
            finish_wheel(package, arguments.out, arguments.readme_url, arguments.licences)
        else:
            finish_sdist(package, arguments.out, arguments.readme_url)


if __name__ == "__main__":
    main()

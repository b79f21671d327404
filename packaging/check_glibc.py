#!/usr/bin/env python3
"""Checks that packages need no newer glibc than VERSION: packaging/check_glibc.py VERSION FILE…

A FILE is a wheel, an npm package, a .tar.gz, a .deb, or a program. Each symbol that a program imports from glibc
names the version that introduced it, and the loader refuses the program if one is too new. We read
these versions with readelf, and also check what a wheel's name and a .deb's dependencies promise,
because pip and apt decide by those.
"""

import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

#: The parts of glibc. Any other library may be missing on the user's machine.
GLIBC_LIBRARIES = re.compile(r"lib(c|dl|m|pthread|rt|util)\.so\.\d|ld-linux-.*")
#: The symbols that an extension finds in the interpreter that loads it.
PYTHON_SYMBOLS = re.compile(r"_?Py.*")


def output_of(*command):
    return subprocess.run(command, check=True, capture_output=True, text=True).stdout


def numbers(version):
    return [int(number) for number in re.findall(r"\d+", version)]


def is_elf(path):
    if not path.is_file():
        return False
    with path.open("rb") as file:
        return file.read(4) == b"\x7fELF"


def faults_of_program(path, oldest):
    for library in re.findall(r"\(NEEDED\).*\[(.*)\]", output_of("readelf", "--wide", "--dynamic", path)):
        if not GLIBC_LIBRARIES.fullmatch(library):
            yield f"needs the library {library}"

    # A version without a number, such as GLIBC_ABI_DT_RELR, stands for a feature of a recent loader.
    for version in re.findall(r"Name: (GLIBC_\D\S*)", output_of("readelf", "--wide", "--version-info", path)):
        yield f"needs {version}"

    symbols = output_of("readelf", "--wide", "--dyn-syms", path)
    for binding, symbol in re.findall(r" (GLOBAL|WEAK) .* UND (\S+)", symbols):
        name, _, version = symbol.partition("@")
        if version.startswith("GLIBC_") and numbers(version) > numbers(oldest):
            yield f"needs {version} for {name}"
        # In a shared library, the linker leaves a function that the old glibc lacks without a version,
        # and does not complain. A weak symbol may be missing, because its caller tests for that.
        if not version and binding == "GLOBAL" and not PYTHON_SYMBOLS.fullmatch(name):
            yield f"needs {name}, which the linker did not find in glibc"


def faults_of_metadata(path, oldest):
    if path.suffix == ".whl":
        tag = "manylinux_" + oldest.replace(".", "_")
        if f"{tag}_" not in path.name:
            yield f"lacks the tag {tag}"
    if path.suffix == ".deb":
        depends = output_of("dpkg-deb", "--field", path, "Depends").strip()
        # A static program depends on nothing.
        if depends not in ["", f"libc6 (>= {oldest})"]:
            yield f"depends on {depends}"


def unpack(path, folder):
    if path.suffix == ".whl":
        shutil.unpack_archive(path, folder, "zip")
    elif path.suffix == ".deb":
        output_of("dpkg-deb", "--extract", path, folder)
    elif path.name.endswith((".tar.gz", ".tgz")):
        output_of("tar", "-xzf", path, "-C", folder)
    else:
        shutil.copy(path, folder)


def faults_of_file(path, oldest):
    yield from faults_of_metadata(path, oldest)
    with tempfile.TemporaryDirectory() as folder:
        unpack(path, folder)
        programs = [file for file in Path(folder).rglob("*") if is_elf(file)]
        if not programs:
            yield "contains no program"
        for program in programs:
            yield from faults_of_program(program, oldest)


def main():
    if len(sys.argv) < 3:
        sys.exit(__doc__)
    oldest = sys.argv[1]
    failed = False
    for path in map(Path, sys.argv[2:]):
        faults = sorted(set(faults_of_file(path, oldest)))
        for fault in faults:
            print(f"{path.name} {fault}", file=sys.stderr)
        if faults:
            failed = True
        else:
            print(f"needs at most glibc {oldest}: {path.name}")
    sys.exit(failed)


main()

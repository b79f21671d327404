#!/usr/bin/env bash
# Acquires a lock with the wheel and the Node.js addon on a real glibc 2.17:
# packaging/try_old_glibc.sh PACKAGES OLD_LINUX
#
# PACKAGES is the output of packaging/pack.sh. The CLI isn't tested here, because it's static and doesn't need glibc.
# OLD_LINUX contains conda-forge's CentOS 7 sysroot, a Python and a Node.js that run on it, and patchelf.
#
# We patch copies of the programs to use the sysroot's loader and libraries, which needs neither root nor a container.
# They still run on this machine's kernel.
set -euo pipefail

here=$(realpath "$(dirname "$0")")
packages=$(realpath "$1")
old_linux=$(realpath "$2")
glibc=$old_linux/x86_64-conda-linux-gnu/sysroot/lib64
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"

on_old_glibc() { # program arguments…
    cp "$1" patched
    # The second directory provides libgcc. Without it, an ordinary build would fail for the wrong reason.
    "$old_linux/bin/patchelf" --force-rpath --set-rpath "$glibc:$old_linux/lib" patched
    "$old_linux/bin/patchelf" --set-interpreter "$glibc/ld-linux-x86-64.so.2" patched
    env -i HOME="$work" LEASELOCK_STORE="file://$work/locks" PATH="$PATH" PYTHONHOME="$old_linux" ./patched "${@:2}"
}
fail() { echo "packaging/try_old_glibc.sh: $1" >&2; exit 1; }

# As a control, an ordinary build must fail to load. Otherwise this test would prove nothing about the packages.
echo 'fn main() {}' | rustc -o ordinary -
on_old_glibc ./ordinary 2>refusal && fail "the old glibc loads an ordinary build"
grep -q 'GLIBC_.* not found' refusal || fail "the old glibc failed for another reason: $(<refusal)"
echo "refused, as it should be: an ordinary build"

try_wheel() {
    python3 -m zipfile --extract "$packages"/python/leaselock-*manylinux*x86_64.whl .
    on_old_glibc "$old_linux/bin/python3" - <<'CHECK'
import os

import leaselock

assert os.confstr("CS_GNU_LIBC_VERSION") == "glibc 2.17"
with leaselock.open(os.environ["LEASELOCK_STORE"]).lock("demo") as guard:
    guard.renew()
    assert guard.is_held
CHECK
    echo "works on glibc 2.17: the wheel"
}

try_npm() {
    local node=$old_linux/bin/node
    mkdir project
    # Install with the current Node.js, because npm would skip our packages for the old one.
    "$here/npm/try.sh" "$packages/node" project >/dev/null
    [[ $(on_old_glibc "$node" --print 'process.report.getReport().header.glibcVersionRuntime') == 2.17 ]] ||
        fail "Node.js does not run on the old glibc"
    # This Node.js is too old for the package's JavaScript.
    cp "$here/../tests/interop/packed_workers/addon.mjs" project
    [[ $(on_old_glibc "$node" project/addon.mjs once demo-key) == working ]] ||
        fail "the addon did not acquire a lock"
    echo "works on glibc 2.17: the Node.js addon"
}

mkdir locks
try_wheel
try_npm

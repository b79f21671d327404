#!/usr/bin/env bash
# Builds all packages in target/packages: packaging/build.sh [TARGET]
#
#   leaselock-VERSION-TARGET.tar.gz   the command, its manual pages and completions
#   leaselock_VERSION_ARCH.deb        the same for Debian and Ubuntu; needs dpkg-deb
#   leaselock-VERSION-….whl           the Python package
#   leaselock-….tgz                   the two npm packages; packaging/npm/build.sh builds these alone
#   SHA256SUMS
#
# On Windows (in Git Bash) it leaves out the command. It then installs each package into an empty directory, and
# acquires a lock. TARGET is that of the command. The default is static musl if it is installed (rustup target add, and
# musl-gcc), and otherwise the target of this machine. This machine must be able to run programs of TARGET.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/tools.sh

size_limit=15000000
host=$(host_target)
target=${1:-}
if [[ -z $target ]]; then
    musl="$(uname -m)-unknown-linux-musl"
    target=$host
    if command -v musl-gcc >/dev/null && rustup target list --installed 2>/dev/null | grep -qx "$musl"; then
        target=$musl
    fi
fi
packages=$PWD/target/packages
stage=$packages/stage
binary=target/$target/release/leaselock

build_command() {
    # On ARM, the C code of ring would look for a cross compiler.
    [[ $target != *-musl ]] || export "CC_${target//-/_}=musl-gcc"
    build_release leaselock-cli "$target"

    local size
    size=$(wc -c <"$binary")
    if ((size > size_limit)); then
        echo "packaging/build.sh: $binary has $size bytes, which is more than $size_limit" >&2
        exit 1
    fi
}

# Prints the subcommands of the command, or of one of its subcommands.
commands() { "$binary" "$@" --help | sed -n '/^Commands:/,/^$/s/^  \([a-z][a-z-]*\) .*/\1/p' | grep -vx help || true; }

# Collects the files that the archive and the Debian package have in common.
stage_command() {
    local command subcommand
    mkdir -p "$stage"/{man,completions}
    cp "$binary" README.md CHANGELOG.md LICENSE-APACHE LICENSE-MIT "$stage"/
    packaging/licences.py leaselock-cli "$target" >"$stage"/LICENSES-OF-DEPENDENCIES

    # Each command and each subcommand has its own page.
    "$binary" man >"$stage"/man/leaselock.1
    for command in $(commands); do
        "$binary" man "$command" >"$stage/man/leaselock-$command.1"
        for subcommand in $(commands "$command"); do
            "$binary" man "$command" "$subcommand" >"$stage/man/leaselock-$command-$subcommand.1"
        done
    done
    gzip -9n "$stage"/man/*.1
    "$binary" completions bash >"$stage"/completions/leaselock
    "$binary" completions zsh >"$stage"/completions/_leaselock
    "$binary" completions fish >"$stage"/completions/leaselock.fish
}

pack_command() {
    local version name
    version=$("$binary" --version | cut -d' ' -f2)
    name=leaselock-$version-$target
    # The tar of macOS lacks the options for names and owners.
    python3 - "$stage" "$name" "$packages/$name.tar.gz" <<'ARCHIVE'
import sys, tarfile

def of_root(member):
    member.uid = member.gid = 0
    member.uname = member.gname = "root"
    return member

stage, name, path = sys.argv[1:]
with tarfile.open(path, "w:gz") as archive:
    archive.add(stage, name, filter=of_root)
ARCHIVE

    if [[ $target != *-linux-* ]] || ! command -v dpkg-deb >/dev/null; then
        echo "packaging/build.sh: no .deb, which needs Linux and dpkg-deb" >&2
    elif [[ $target == *-gnu ]]; then
        # dpkg-shlibdeps would ask for the glibc of this machine, even for a program that needs an older one.
        packaging/debian.sh "$stage" "$version" "$packages" "libc6 (>= $oldest_glibc)"
    else
        packaging/debian.sh "$stage" "$version" "$packages"
    fi
}

build_wheel() {
    local options=(--locked --release --manifest-path python/Cargo.toml --out "$packages")
    [[ $host != *-linux-gnu ]] || options+=(--zig --compatibility manylinux2014)
    maturin build -q "${options[@]}"
}

rm -rf "$packages"
mkdir -p "$packages"
install_packaging_tools
if [[ $host != *-windows-* ]]; then
    build_command
    stage_command
    pack_command
fi
build_wheel

[[ $host != *-linux-gnu ]] || packaging/check_glibc.py "$oldest_glibc" "$packages"/leaselock*
packaging/try.sh "$packages"
packaging/npm/build.sh "$packages"

cd "$packages"
if command -v sha256sum >/dev/null; then sha256sum leaselock*; else shasum -a 256 leaselock*; fi >SHA256SUMS
ls -l leaselock* SHA256SUMS

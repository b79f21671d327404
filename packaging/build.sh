#!/usr/bin/env bash
# Builds all packages in target/packages: packaging/build.sh [TARGET]
#
#   leaselock-VERSION-TARGET.tar.gz   the command, its manual pages and completions
#   leaselock_VERSION_ARCH.deb        the same for Debian and Ubuntu; needs dpkg-dev
#   leaselock-VERSION-….whl           the Python package
#   SHA256SUMS
#
# Then packaging/try.sh installs each package into an empty directory, and acquires a lock. The default TARGET is
# static musl if it is installed (rustup target add, and musl-gcc), and otherwise the target of this machine.
# This machine must be able to run programs of TARGET.
set -euo pipefail
cd "$(dirname "$0")/.."

size_limit=15000000
host=$(rustc -vV | sed -n 's/^host: //p')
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
tools=$PWD/target/packaging-tools
rm -rf "$packages"
mkdir -p "$stage"/{man,completions}

# On ARM, the C code of ring would look for a cross compiler.
[[ $target != *-musl ]] || export "CC_${target//-/_}=musl-gcc"
cargo build --locked --release -p leaselock-cli --target "$target"
binary=target/$target/release/leaselock
size=$(wc -c <"$binary")
if ((size > size_limit)); then
    echo "packaging/build.sh: $binary has $size bytes, which is more than $size_limit" >&2
    exit 1
fi
version=$("$binary" --version | cut -d' ' -f2)

cp "$binary" README.md CHANGELOG.md LICENSE-APACHE LICENSE-MIT "$stage"/
packaging/licences.py "$target" >"$stage"/LICENSES-OF-DEPENDENCIES
# Each command and each subcommand has its own page.
commands() { "$binary" "$@" --help | sed -n '/^Commands:/,/^$/s/^  \([a-z][a-z-]*\) .*/\1/p' | grep -vx help || true; }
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

if [[ $target == *-linux-* ]] && command -v dpkg-shlibdeps >/dev/null; then
    packaging/debian.sh "$stage" "$version" "$packages"
else
    echo "packaging/build.sh: no .deb, which needs Linux and dpkg-dev" >&2
fi

python3 -m venv "$tools"
"$tools/bin/pip" install -q --disable-pip-version-check maturin==1.16.0
"$tools/bin/maturin" build -q --locked --release --manifest-path python/Cargo.toml --out "$packages"

packaging/try.sh "$packages"
cd "$packages"
if command -v shasum >/dev/null; then shasum -a 256 leaselock*; else sha256sum leaselock*; fi >SHA256SUMS
ls -l leaselock* SHA256SUMS

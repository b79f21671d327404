#!/usr/bin/env bash
# Installs the CLI. This is the GitHub action's only step. action.yml documents VERSION, SHA256 and RELEASES.
#
# We don't use the shell installer, for two reasons: it skips checksum verification on hosts without sha256sum, and the
# user's pinned checksum wouldn't cover the installer itself.
set -euo pipefail

fail() {
    echo "::error::leaselock: $1"
    exit 1
}

case $RUNNER_OS-$RUNNER_ARCH in
    Linux-X64) target=x86_64-unknown-linux-musl ;;
    Linux-ARM64) target=aarch64-unknown-linux-musl ;;
    macOS-X64) target=x86_64-apple-darwin ;;
    macOS-ARM64) target=aarch64-apple-darwin ;;
    *) fail "there is no build for $RUNNER_OS on $RUNNER_ARCH; use a Linux or macOS runner" ;;
esac

version=${VERSION:-$(sed -n 's/^version = "\(.*\)"$/\1/p' "$GITHUB_ACTION_PATH/Cargo.toml")}
# Validate the version, because it becomes part of the URL, where `/../` could point to anyone's files.
[[ $version =~ ^v?[0-9]+\.[0-9]+\.[0-9]+$ ]] ||
    fail "the version must be a number such as 0.1.0, and not $(printf %q "$version")"
release=$RELEASES/v${version#v}
archive=leaselock-$target.tar.gz

download() { # file
    curl --fail --silent --show-error --location --retry 3 --max-time 120 --output "$1" "$release/$1" ||
        fail "cannot download $release/$1; check that the release exists"
}

cd "$(mktemp -d "$RUNNER_TEMP/leaselock.XXXXXX")"
download "$archive"
# GitHub displays a release's checksums with this prefix, so accept it.
expected=${SHA256#sha256:}
if [[ -z $SHA256 ]]; then
    download SHA256SUMS
    expected=$(awk -v name="$archive" '$2 == name { print $1 }' SHA256SUMS)
fi

# macOS only has shasum, and a minimal Linux only has sha256sum.
found=$(if command -v sha256sum >/dev/null; then sha256sum "$archive"; else shasum -a 256 "$archive"; fi)
found=${found%% *}
[[ $found == "$expected" ]] || fail "$archive has the checksum $found instead of '$expected', so it was not installed"

mkdir bin
tar -xzf "$archive" -C bin --strip-components=1 "leaselock-$target/leaselock"
echo "$PWD/bin" >>"$GITHUB_PATH"
bin/leaselock --version

#!/usr/bin/env bash
# The one step of the action for GitHub. action.yml explains the variables VERSION, SHA256 and RELEASES.
#
# It does not run the shell installer, because that skips its check on a host without sha256sum, and because the
# checksum that a user has pinned could not vouch for it.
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
# The version becomes a part of the URL, where `/../` would lead to anybody's files.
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
# GitHub shows the checksums of a release with this prefix.
expected=${SHA256#sha256:}
if [[ -z $SHA256 ]]; then
    download SHA256SUMS
    expected=$(awk -v name="$archive" '$2 == name { print $1 }' SHA256SUMS)
fi

# macOS has only shasum, and a minimal Linux only sha256sum.
found=$(if command -v sha256sum >/dev/null; then sha256sum "$archive"; else shasum -a 256 "$archive"; fi)
found=${found%% *}
[[ $found == "$expected" ]] || fail "$archive has the checksum $found instead of '$expected', so it was not installed"

mkdir bin
tar -xzf "$archive" -C bin --strip-components=1 "leaselock-$target/leaselock"
echo "$PWD/bin" >>"$GITHUB_PATH"
bin/leaselock --version

#!/bin/sh
# Starts the command that the npm package leaselock-cli has for this platform.
#
# A launcher in JavaScript would stay between the command and its caller. A signal would then stop the launcher,
# while the job went on running. With `exec`, the caller gets the command itself.
set -eu

case $(uname -sm) in
    'Linux x86_64') target=x86_64-unknown-linux-musl ;;
    'Linux aarch64') target=aarch64-unknown-linux-musl ;;
    'Darwin x86_64') target=x86_64-apple-darwin ;;
    'Darwin arm64') target=aarch64-apple-darwin ;;
    *)
        echo "leaselock: there is no build for $(uname -sm); make one with: cargo install --locked leaselock-cli" >&2
        exit 69
        ;;
esac

# npm starts this script through a symbolic link.
exec "$(dirname "$(readlink -f "$0")")/$target/leaselock" "$@"

#!/bin/sh
# The launcher for the leaselock-cli npm package. It starts the CLI binary for this platform.
#
# A JavaScript launcher would sit between the CLI and its caller, so a signal would stop the launcher and leave the job
# running. With `exec`, the CLI replaces this process and receives the caller's signals directly.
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

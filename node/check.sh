#!/usr/bin/env bash
# Builds and tests the Node.js package.
#
# LEASELOCK_ADDON is the path of the native addon (default: a fresh build), and LEASELOCK_COMMAND is the path of the
# CLI. `python3` must be able to import the Python package. The tests use the stores that localstack/env.sh exports.
#
#   node/check.sh               lints the package, and tests its API and types; needs MinIO
#   node/check.sh --slow        tests the payment service and test/hazards
#   node/check.sh --build       only builds it, so that `require("./node")` works
#   node/check.sh --javascript  only builds dist/, which needs no Rust
set -euo pipefail
cd "$(dirname "$0")"
# shellcheck source-path=SCRIPTDIR source=../scripts/tools.sh
. ../scripts/tools.sh

mode=${1-}
case $mode in
    '' | --slow | --build | --javascript) ;;
    *)
        echo "usage: node/check.sh [--slow | --build | --javascript]" >&2
        exit 64
        ;;
esac

# Users also build dist/, possibly on macOS or Windows, where we have to make do with the host's npm.
if [[ $mode != --javascript ]] || ! command -v npm >/dev/null; then
    install_node
fi

checksum=$(cksum <package-lock.json)
if ! is_installed node_modules "$checksum"; then
    echo "installing the tools of node/package.json"
    npm ci --ignore-scripts --no-audit --no-fund --no-update-notifier --loglevel=error
    mark_installed node_modules "$checksum"
fi
npm run --silent build
[[ $mode != --javascript ]] || exit 0

addon=${LEASELOCK_ADDON:-}
if [[ -z $addon ]]; then
    cargo build -p leaselock-node
    addon=${CARGO_TARGET_DIR:-$repository/target}/debug/libleaselock_node.so
fi
# Replace the file rather than overwriting it in place, which would crash any process that has it loaded.
rm -f leaselock.node
cp "$addon" leaselock.node
[[ $mode != --build ]] || exit 0

run_tests() { # files…
    echo "-- Node.js $(node --version)"
    # The tests mostly wait, so we can run more of them at once than we have cores.
    node --test --test-concurrency=6 --test-timeout=600000 --test-reporter=dot "$@"
}

shopt -s extglob
if [[ $mode == --slow ]]; then
    run_tests test/payment-service.test.mjs
    test/hazards/run.sh node runners clients
else
    npm run --silent lint
    npx tsc --project test
    run_tests test/!(payment-service).test.mjs
fi

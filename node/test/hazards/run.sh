#!/usr/bin/env bash
# Tests the package with the runtimes, test runners and bundlers that users combine it with.
#
# Build it with node/check.sh first. Set LEASELOCK_TEST_MINIO with localstack/env.sh, and LEASELOCK_COMMAND to the path
# of the `leaselock` CLI.
#
#   node/test/hazards/run.sh PART…     the parts are node, runners, clients, bun, deno, bundlers and lambda
#
# Set LEASELOCK_PATTERN to select tests by name.
set -euo pipefail
cd "$(dirname "$0")"
# shellcheck source-path=SCRIPTDIR source=../../../scripts/tools.sh
. ../../../scripts/tools.sh

# Runs a test file in a new project under target/FOLDER, so that it can also use the packages installed there. Our
# package is laid out as npm would install it, with the addon in a separate package.
test_in_project() ( # folder file
    project=$(mktemp -d "$repository/target/$1/project.XXXXXX")
    trap 'rm -rf "$project"' EXIT
    platform=$project/node_modules/leaselock-linux-$(node --print process.arch)-gnu
    mkdir -p "$project/node_modules/leaselock" "$platform"
    echo '{}' >"$project/package.json"
    cp -r ../../package.json ../../dist "$project/node_modules/leaselock"
    cp ../../leaselock.node "$platform"
    echo '{ "main": "leaselock.node" }' >"$platform/package.json"

    unset NODE_PATH
    LEASELOCK_PROJECT=$project node --test-reporter=spec --test-name-pattern="${LEASELOCK_PATTERN:-.}" "$2"
)

export LEASELOCK_COMMAND=${LEASELOCK_COMMAND:-$repository/target/debug/leaselock}
from_npm node-neighbours @aws-sdk/credential-provider-process@3.972.97 axios@1.23.0 jest@30.5.2 vitest@5.1.2

for part; do
    case $part in
        node)
            LEASELOCK_RUNTIME=node test_in_project node-neighbours runtimes.test.mjs
            ;;
        runners)
            test_in_project node-neighbours runners.test.mjs
            ;;
        clients)
            test_in_project node-neighbours clients.test.mjs
            ;;
        bun | deno)
            from_npm other-runtimes bun@1.5.0 deno@2.9.10
            LEASELOCK_RUNTIME=$part test_in_project node-neighbours runtimes.test.mjs
            ;;
        bundlers)
            from_npm bundlers next@16.5.3 react@19.3.1 react-dom@19.3.1 webpack@5.114.6
            test_in_project bundlers bundlers.test.mjs
            ;;
        lambda)
            # Installing the client compiles curl and an addon. Point it at the Node.js and libuv headers in
            # conda-forge's Node.js, or it would try to download the Node.js headers.
            from_conda cmake cmake==4.4.4
            npm_config_nodedir=$repository/target/node CPLUS_INCLUDE_PATH=$repository/target/node/include CFLAGS=-O0 \
                from_npm lambda-client aws-lambda-ric@4.0.2
            test_in_project lambda-client lambda.test.mjs
            ;;
        *)
            echo "unknown part: $part" >&2
            exit 64
            ;;
    esac
done

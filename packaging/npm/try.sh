#!/usr/bin/env bash
# Installs the npm packages from FOLDER into the empty directory PROJECT, then acquires locks from ESM and CommonJS:
# packaging/npm/try.sh FOLDER PROJECT
set -euo pipefail

packages=$(cd "$1" && pwd)
cp "$(dirname "$0")"/user/* "$2"
cd "$2"

echo '{ "private": true }' >package.json
# Install offline with an empty cache, so nothing comes from a registry, and without scripts, so nothing is compiled.
npm install --offline --cache .npm --ignore-scripts --no-audit --no-fund --loglevel=warn \
    --save-optional "$packages"/leaselock-*.tgz >/dev/null

# NODE_PATH could point to another copy of the package.
unset NODE_PATH
for program in lock.mjs lock.cjs; do
    [[ $(node "$program" memory:) == "holds demo" ]] || { echo "packaging/npm/try.sh: $program failed" >&2; exit 1; }
done
echo "works: the npm packages"

#!/usr/bin/env bash
# Creates the library's npm packages in FOLDER: packaging/npm/pack.sh FOLDER LICENCES BUILT…
#
# Each BUILT is a directory that's named after a Rust target and contains leaselock.node. It becomes that platform's
# package, which also includes the LICENCES file. The `leaselock` package lists the platform packages as optional
# dependencies, and npm installs the one that matches the host.
#
# We list only the platforms given here. npm would look for any others in the registry, where anyone can publish under
# an unclaimed name. `npm ci` may also reject an optional dependency that doesn't exist:
# https://github.com/npm/cli/issues/9846
set -euo pipefail
# shellcheck source-path=SCRIPTDIR source=../../scripts/tools.sh
. "$(dirname "$0")/../../scripts/tools.sh"

mkdir -p "$1"
folder=$(cd "$1" && pwd)
stage=$(mktemp -d)
trap 'rm -rf "$stage"' EXIT

from_npm napi @napi-rs/cli@3.13.0
napi() {
    local log
    # napi logs every file it writes, so show its output only on failure.
    log=$("$NODE_PATH/.bin/napi" "$@" 2>&1) || { echo "$log" >&2 && return 1; }
}

"$repository/node/check.sh" --javascript
cp -r "$repository"/node/{package.json,README.md,dist,examples} "$repository"/LICENSE-{APACHE,MIT} "$stage"

for built in "${@:3}"; do
    (cd "$stage" && npm pkg set "napi.targets[]=${built##*/}")
    # napi expects the file name to include napi's own name for the platform.
    platform=$(node --print 'require("@napi-rs/cli").parseTriple(process.argv[1]).platformArchABI' "${built##*/}")
    mkdir -p "$stage/artifacts"
    cp "$built/leaselock.node" "$stage/artifacts/leaselock.$platform.node"
done
cp "$2" "$stage/artifacts/LICENSE"

cd "$stage"
npm pkg set napi.binaryName=leaselock 'files[]=LICENSE-*'
# npm only accepts a package from a workflow if the package names that workflow's repository.
if [[ -n ${GITHUB_REPOSITORY-} ]]; then
    npm pkg set repository.type=git "repository.url=git+https://github.com/$GITHUB_REPOSITORY.git" repository.directory=node
fi
napi create-npm-dirs
napi artifacts
# With these options, `pre-publish` only adds the optional dependencies.
napi pre-publish --tag-style npm --skip-optional-publish --no-gh-release
npm pkg delete devDependencies napi scripts

for package in npm/*; do cp artifacts/LICENSE "$package"; done
# Remove packages of earlier versions, or they would be installed along with the new ones.
rm -f "$folder"/leaselock-*.tgz
npm pack --offline --loglevel=warn --pack-destination "$folder" ./npm/* . >/dev/null

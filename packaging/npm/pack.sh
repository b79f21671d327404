#!/usr/bin/env bash
# Makes the npm packages of the library in FOLDER: packaging/npm/pack.sh FOLDER LICENCES BUILT…
#
# Each BUILT is a folder with the name of one of Rust's targets and the file leaselock.node, and becomes the package of
# that platform, with the file LICENCES. The package `leaselock` has these as optional dependencies, and npm installs
# the one that fits the host. It names no others, because npm would look for them in the registry, where anybody can
# publish under a free name. `npm ci` may also refuse an optional dependency that does not exist:
# https://github.com/npm/cli/issues/9846
set -euo pipefail
# shellcheck source-path=SCRIPTDIR source=../../scripts/tools.sh
. "$(dirname "$0")/../../scripts/tools.sh"

mkdir -p "$1"
folder=$(cd "$1" && pwd)
stage=$(mktemp -d)
trap 'rm -rf "$stage"' EXIT

from_npm napi @napi-rs/cli@3.12.0
napi() {
    local log
    # It names each file that it writes.
    log=$("$NODE_PATH/.bin/napi" "$@" 2>&1) || { echo "$log" >&2 && return 1; }
}

"$repository/node/check.sh" --javascript
cp -r "$repository"/node/{package.json,README.md,dist,examples} "$repository"/LICENSE-{APACHE,MIT} "$stage"

for built in "${@:3}"; do
    (cd "$stage" && npm pkg set "napi.targets[]=${built##*/}")
    # napi wants the name of its platform in that of the file.
    platform=$(node --print 'require("@napi-rs/cli").parseTriple(process.argv[1]).platformArchABI' "${built##*/}")
    mkdir -p "$stage/artifacts"
    cp "$built/leaselock.node" "$stage/artifacts/leaselock.$platform.node"
done
cp "$2" "$stage/artifacts/LICENSE"

cd "$stage"
npm pkg set napi.binaryName=leaselock 'files[]=LICENSE-*'
# npm accepts a package from a workflow only if it names the repository of that workflow.
if [[ -n ${GITHUB_REPOSITORY-} ]]; then
    npm pkg set repository.type=git "repository.url=git+https://github.com/$GITHUB_REPOSITORY.git" repository.directory=node
fi
napi create-npm-dirs
napi artifacts
# With these options it only adds the optional dependencies.
napi pre-publish --tag-style npm --skip-optional-publish --no-gh-release
npm pkg delete devDependencies napi scripts

for package in npm/*; do cp artifacts/LICENSE "$package"; done
# The packages of an earlier version would be installed beside the new ones.
rm -f "$folder"/leaselock-*.tgz
npm pack --offline --loglevel=warn --pack-destination "$folder" ./npm/* . >/dev/null

#!/usr/bin/env bash
# Builds the library's npm packages for this machine, and tests them by acquiring a lock: packaging/npm/build.sh FOLDER
#
#   leaselock-VERSION.tgz            the JavaScript and its types
#   leaselock-PLATFORM-VERSION.tgz   the native addon (on Linux, for glibc 2.17 and later)
#
# These replace any earlier leaselock npm packages in FOLDER. Install both files together:
#   npm install FOLDER/leaselock-*.tgz
set -euo pipefail
# shellcheck source-path=SCRIPTDIR source=../../scripts/tools.sh
. "$(dirname "$0")/../../scripts/tools.sh"

folder=${1:?usage: packaging/npm/build.sh FOLDER}
host=$(host_target)

"$repository/packaging/build.sh" "$host" node
# Unlike a release, this omits the dependencies' licences, because the tool that lists them takes minutes to build.
"$repository/packaging/npm/pack.sh" "$folder" "$repository/LICENSE-MIT" "$repository/target/built/$host"

command -v npm >/dev/null || install_node
project=$(mktemp -d)
trap 'rm -rf "$project"' EXIT
"$repository/packaging/npm/try.sh" "$folder" "$project"

#!/usr/bin/env bash
# Builds the npm packages for this machine, and acquires a lock with them: packaging/npm/build.sh [FOLDER]
#
#   leaselock-VERSION.tgz            the JavaScript and its types
#   leaselock-PLATFORM-VERSION.tgz   the native addon, on Linux for glibc 2.17 and later
#
# FOLDER is target/packages by default. They replace its earlier npm packages of leaselock. Install both files together:
#   npm install FOLDER/leaselock-*.tgz
set -euo pipefail
root=$(cd "$(dirname "$0")/../.." && pwd)
mkdir -p "${1:-$root/target/packages}"
folder=$(cd "${1:-$root/target/packages}" && pwd)
cd "$root"
. scripts/tools.sh

host=$(host_target)
case $host in
    *-windows-*) library=leaselock_node.dll ;;
    *-apple-*) library=libleaselock_node.dylib ;;
    *) library=libleaselock_node.so ;;
esac

command -v npm >/dev/null || install_node
install_packaging_tools
build_release leaselock-node "$host"
node/check.sh --javascript

# The packages of an earlier version would be installed beside the new ones.
rm -f "$folder"/leaselock-*.tgz
python3 packaging/npm/pack.py addon "$folder" "$host" "target/$host/release/$library"
python3 packaging/npm/pack.py main "$folder"
[[ $host != *-linux-gnu ]] || packaging/check_glibc.py "$oldest_glibc" "$folder"/leaselock-linux-*.tgz

project=$(mktemp -d)
trap 'rm -rf "$project"' EXIT
packaging/npm/try.sh "$folder" "$project"

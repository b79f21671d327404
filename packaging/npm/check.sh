#!/usr/bin/env bash
# Tests the npm packages with a prebuilt addon, such as a debug build: packaging/npm/check.sh LIBRARY
set -euo pipefail
library=$(realpath "$1")
cd "$(dirname "$0")/../.."
. scripts/tools.sh

from_npm npm-linters @arethetypeswrong/cli@0.18.6 publint@0.3.25
linters=$NODE_PATH/.bin
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

fail() { echo "packaging/npm/check.sh: $1" >&2; exit 1; }

# First, test packages for this machine only, like those from packaging/npm/build.sh.
addons=$work/built
install -D "$library" "$addons/$(host_target)/leaselock.node"
packaging/npm/pack.sh "$work/own" LICENSE-MIT "$addons"/*
mkdir "$work/project"
packaging/npm/try.sh "$work/own" "$work/project"

for package in "$work"/own/*.tgz; do "$linters/publint" --strict "$package"; done
# The profile leaves out TypeScript's old `node10` resolution, which ignores `exports`.
"$linters/attw" --no-definitely-typed --profile node16 --format ascii "$work"/own/leaselock-[0-9]*.tgz

cd "$work/project"
for file in leaselock/{README.md,LICENSE-MIT,LICENSE-APACHE} leaselock-*/LICENSE; do
    compgen -G "node_modules/$file" >/dev/null || fail "$file is missing"
done
version=$(cd "$repository" && cargo pkgid leaselock-node)
[[ $(npm pkg get version --prefix node_modules/leaselock) == "\"${version##*@}\"" ]] ||
    fail "node/package.json and Cargo.toml have different versions"

# Omit --skipLibCheck, so that our declarations are checked too. They must compile with a typical user's settings.
cp typed.ts typed.mts
cp typed.ts typed.cts
"$repository/node/node_modules/.bin/tsc" --noEmit --strict --target es2022 --module nodenext \
    --typeRoots "$repository/node/node_modules/@types" typed.mts typed.cts
echo "works: the types of the npm packages"

# Next, pack several platforms as a release does, and check that npm picks the right one. Any file will do as another
# platform's addon.
for target in aarch64-apple-darwin "$(uname -m)-unknown-linux-musl"; do
    install -D "$repository/LICENSE-MIT" "$addons/$target/leaselock.node"
done
"$repository/packaging/npm/pack.sh" "$work/release" "$repository/LICENSE-MIT" "$addons"/*
mkdir "$work/chooser"
cp lock.cjs "$work/chooser"
cd "$work/chooser"
echo '{ "private": true }' >package.json
npm=(npm --offline --cache .npm --no-audit --no-fund --loglevel=warn)
"${npm[@]}" install --save-optional "$work"/release/*.tgz >/dev/null
grep -q '"leaselock-darwin-arm64"' node_modules/leaselock/package.json || fail "a platform is no dependency"
installed=(node_modules/leaselock-*)
((${#installed[@]} == 1)) || fail "npm has installed the addons of several platforms: ${installed[*]}"
"${npm[@]}" ci >/dev/null
[[ $(node lock.cjs memory:) == "holds demo" ]] || fail "npm has not installed the addon of this platform"
echo "works: npm's choice of the platform"

#!/usr/bin/env bash
# Installs the command and the wheel into an empty directory, and acquires a lock with each: packaging/try.sh FOLDER
set -euo pipefail

packages=$(cd "$1" && pwd)
empty=$(mktemp -d)
# Windows does not delete the current directory of a process.
trap 'cd /; rm -rf "$empty"' EXIT
cd "$empty"

# Runs a command without the configuration and the store of this user.
isolated() { env -i HOME="$empty" LEASELOCK_STORE="file://$empty/locks" PATH="$PATH" "$@"; }
check_run() {
    local output
    # shellcheck disable=SC2016 # The inner shell expands the variables.
    output=$(isolated "$1" run demo -- sh -c 'echo "holds $LEASELOCK_NAME"')
    [[ $output == "holds demo" ]] || { echo "packaging/try.sh: $1 did not acquire a lock" >&2; exit 1; }
}

mkdir archive locks
# Windows has only the wheel.
for package in "$packages"/*.tar.gz; do
    [[ -e $package ]] || continue
    tar -xzf "$package" -C archive
    check_run archive/*/leaselock
    echo "works: the archive"
done

for package in "$packages"/*.deb; do
    [[ -e $package ]] || continue
    mkdir -p debian/var/lib/dpkg/{info,updates}
    touch debian/var/lib/dpkg/status
    # The empty directory has none of the package's dependencies. And dpkg looks for programs of /sbin, which this
    # package does not need, and which only root has in PATH.
    dpkg --root=debian --force-not-root,depends,bad-path --log=/dev/null -i "$package" >dpkg.log 2>&1 ||
        { cat dpkg.log >&2; exit 1; }
    check_run debian/usr/bin/leaselock
    echo "works: the Debian package"
done

python3 -m venv python
python=python/bin/python
[[ ! -d python/Scripts ]] || python=python/Scripts/python
$python -m pip install -q --disable-pip-version-check --no-index "$packages"/*.whl
# -I ignores PYTHONPATH, which could lead to another copy of the package.
$python -I - <<'CHECK'
import leaselock

with leaselock.open("memory:").lock("demo") as guard:
    assert guard.is_held
CHECK
echo "works: the wheel"

#!/usr/bin/env bash
# Tests the package. LEASELOCK_EXTENSION is the native part (default: a new build), and LEASELOCK_COMMAND the command.
# Uses the stores in the variables of localstack/env.sh.
#
#   python/check.sh [--install]                tests the package
#   python/check.sh [--install] RECIPE…        tests only these recipes, each in an environment of its own
#
# --install only installs the tools. LEASELOCK_TESTS=long adds more tests on Azure and Google, more setups of AWS,
# a second type checker, the slow examples, and the recipes of docs/tasks/tables.md for small tools.
set -euo pipefail
cd "$(dirname "$0")"
# shellcheck source-path=SCRIPTDIR source=../scripts/tools.sh
. ../scripts/tools.sh

only=
[[ ${1-} != --install ]] || { only=$1; shift; }
tools=$repository/target/python-tools
is_long() { [[ ${LEASELOCK_TESTS-} == long ]]; }
small="DuckDB polars pyarrow"

# The subshells keep these environments out of PATH.
# shellcheck disable=SC2046,SC2086
if [[ $# == 0 ]]; then
    (from_pypi python-tools mypy==2.4.1 pyright==1.1.414 pytest==9.2.0 pytest-xdist==3.9.0 \
        eventlet==0.41.4 gevent==26.9.0 greenlet==3.5.6 joblib==1.6.0 obstore==0.12.1 \
        boto3==1.43.117 botocore==1.43.117 deltalake==1.7.0 \
        fastapi==0.168.5 httpx==0.29.0 uvicorn==0.58.0 zarr==3.1.6 \
        $(python3 tests/recipes.py ../docs --packages $small))
fi
for recipe in "$@"; do
    (
        [[ $recipe != Icechunk && $recipe != Zarr ]] || install_newer_python
        # shellcheck disable=SC2046
        from_pypi "recipes/$recipe" $(python3 tests/recipes.py ../docs --packages "$recipe")
    )
done

[[ -z $only ]] || exit 0

extension=${LEASELOCK_EXTENSION:-}
if [[ -z $extension ]]; then
    cargo build -p leaselock-python
    extension=${CARGO_TARGET_DIR:-$repository/target}/debug/lib_leaselock.so
fi

folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT

if [[ $# != 0 ]]; then
    cp -r leaselock "$folder"
    cp "$extension" "$folder/leaselock/_leaselock.abi3.so"
    for recipe in "$@"; do
        PYTHONPATH=$folder "$repository/target/recipes/$recipe/bin/python" tests/recipes.py ../docs "$recipe"
    done
    exit
fi

python3 -m venv --without-pip --system-site-packages "$folder/fresh"
packages=$(echo "$folder"/fresh/lib/python3*/site-packages)
echo "$tools"/lib/python3*/site-packages >"$packages/tools.pth"
cp -r leaselock "$packages"
cp "$extension" "$packages/leaselock/_leaselock.abi3.so"
# In another folder, because Python would import the package from this one.
cp -r tests examples ../docs "$folder"
cd "$folder"
fresh=$folder/fresh/bin/python

# The types are checked while the tests wait for leases.
{
    "$fresh" -m mypy --strict -p leaselock
    "$fresh" -m mypy --strict --ignore-missing-imports tests/typed.py examples
    "$fresh" -m mypy.stubtest leaselock --allowlist tests/types-only.txt
    if is_long; then
        "$fresh" -m pyright --pythonpath "$fresh" tests/typed.py examples | tail -1
    fi
} &
types=$!
pytest=("$fresh" -m pytest -q -p no:cacheprovider)
# What differs between the stores is in Rust, and has its tests there. So one directory and one bucket are enough for
# most tests of Python. These three files have the plain use of each store, its options, and its logins.
is_long || pytest+=(-k 'test_lock.py or test_open.py or test_credentials.py or not (azurite or gcs)')
# Tests that fork need a process without the threads of pytest-xdist.
"${pytest[@]}" -n 6 --dist worksteal --ignore=tests/test_process.py tests &
others=$!
failed=
"${pytest[@]}" tests/test_process.py || failed=1
if "$fresh" -c 'import test.lock_tests' 2>/dev/null; then
    "${pytest[@]}" tests/cpython_locks.py || failed=1
else
    echo "NOT CHECKED: CPython's tests of locks, because this Python lacks its test suite (Debian: libpython3.N-testsuite)"
fi
# An earlier exit would remove the folder in which the others run.
wait "$others" || failed=1
wait "$types" || failed=1
[[ -z $failed ]]
"$fresh" examples/append_parquet.py
if is_long; then
    "$fresh" examples/lost_rows.py --rows 3
    # shellcheck disable=SC2086
    "$fresh" tests/recipes.py docs $small
fi
"$fresh" - <<'CHECK'
import doctest, sys, leaselock.testing
results = [doctest.testmod(module) for module in (leaselock, leaselock.testing)]
sys.exit(any(failed or not ran for failed, ran in results))
CHECK

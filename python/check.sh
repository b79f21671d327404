#!/usr/bin/env bash
# Tests the Python package against the stores named by the variables in localstack/env.sh.
# LEASELOCK_EXTENSION is the path of the native core (default: a fresh build), and LEASELOCK_COMMAND is the CLI's path.
#
#   python/check.sh [--install]                runs the quick tests and the type checks
#   python/check.sh --slow                     runs the remaining tests, the examples, and the recipes for small tools
#   python/check.sh [--install] RECIPE…        tests only the given recipes, each in its own environment
#
# --install only installs the tools.
set -euo pipefail
cd "$(dirname "$0")"
# shellcheck source-path=SCRIPTDIR source=../scripts/tools.sh
. ../scripts/tools.sh

mode=
[[ ${1-} != --install && ${1-} != --slow ]] || { mode=$1; shift; }
tools=$repository/target/python-tools
interop=$repository/tests/interop
small="DuckDB polars"

# The subshells keep these environments out of PATH.
# shellcheck disable=SC2046,SC2086
if [[ $# == 0 ]]; then
    (from_requirements python-tools tests/requirements.txt \
        mypy==2.5.0 pyright==1.1.415 "$pinned_xdist" deltalake==1.8.0 zarr==3.1.6 \
        $("$interop/recipe_packages.py" $small))
fi
for recipe in "$@"; do
    (
        [[ $recipe != Icechunk && $recipe != Zarr ]] || install_newer_python
        # shellcheck disable=SC2046
        from_pypi "recipes/$recipe" "$pinned_pytest" $("$interop/recipe_packages.py" "$recipe")
    )
done

[[ $mode != --install ]] || exit 0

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
    failed=
    for recipe in "$@"; do
        PYTHONPATH=$folder "$repository/target/recipes/$recipe/bin/pytest" "$interop/test_tables.py::test_recipe[$recipe]" ||
            failed+=" $recipe"
    done
    [[ -n $failed ]] || exit 0
    echo "These recipes have failed:$failed" >&2
    exit 1
fi

python3 -m venv --without-pip --system-site-packages "$folder/fresh"
packages=$(echo "$folder"/fresh/lib/python3*/site-packages)
echo "$tools"/lib/python3*/site-packages >"$packages/tools.pth"
cp -r leaselock "$packages"
cp "$extension" "$packages/leaselock/_leaselock.abi3.so"
# Run from another directory, or Python would import the package from the source tree.
cp -r tests examples ../docs "$folder"
cp -r ../tests/zones "$folder/tests"
cd "$folder"
fresh=$folder/fresh/bin/python

# Store-specific behaviour is implemented and tested in Rust, and each new bucket prefix costs a store check. Most quick
# tests therefore use only a directory store, except those for each store's basic use, options and credentials.
slow_tests='test_botocore.py or test_payment_service.py'
slow_tests+=' or (ministack or azurite or gcs) and not (test_lock_excludes_others or test_open.py or test_credentials.py)'
selection="not ($slow_tests)"
[[ $mode != --slow ]] || selection=$slow_tests
pytest=("$fresh" -m pytest -q -p no:cacheprovider -k "$selection")

check_types() {
    if [[ $mode == --slow ]]; then
        # The examples import large packages, and mypy has to read their types too.
        "$fresh" -m mypy --strict --ignore-missing-imports examples
        "$fresh" -m pyright --pythonpath "$fresh" tests/typed.py examples | tail -1
    else
        "$fresh" -m mypy --strict -p leaselock
        "$fresh" -m mypy --strict tests/typed.py
        "$fresh" -m mypy.stubtest leaselock --allowlist tests/types-only.txt
    fi
}

# Check types in the background while the tests wait for leases.
check_types &
types=$!
# Tests that fork need a process without pytest-xdist's threads.
"${pytest[@]}" -n 6 --dist worksteal --ignore=tests/test_process.py tests &
others=$!
failed=
"${pytest[@]}" tests/test_process.py || failed=1
# Wait even after a failure: exiting would remove the directory that the background jobs run in.
wait "$others" || failed=1
wait "$types" || failed=1
[[ -z $failed ]]

if [[ $mode == --slow ]]; then
    # The second run repeats every batch, and must not add any rows.
    mkdir events
    for _ in 1 2; do LEASELOCK_STORE=file://$folder/events "$fresh" examples/append_parquet.py; done
    "$fresh" examples/lost_rows.py --rows 3
    "$fresh" -m pytest "$interop/test_tables.py" -k "${small// / or }"
    exit
fi

if "$fresh" -c 'import test.lock_tests' 2>/dev/null; then
    "${pytest[@]}" tests/cpython_locks.py
else
    echo "NOT CHECKED: CPython's tests of locks, because this Python lacks its test suite (Debian: libpython3.N-testsuite)"
fi
"$fresh" - <<'CHECK'
import doctest, sys, leaselock.testing
results = [doctest.testmod(module) for module in (leaselock, leaselock.testing)]
sys.exit(any(failed or not ran for failed, ran in results))
CHECK

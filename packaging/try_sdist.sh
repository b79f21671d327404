#!/usr/bin/env bash
# Checks that the source distribution (sdist) of the Python package builds on its own: packaging/try_sdist.sh
#
# pip builds from the sdist on a system for which there is no wheel. It then has only the files of that archive, so
# we unpack it outside the repository, where cargo finds neither our workspace nor our configuration.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/tools.sh

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

install_build_tools
maturin sdist --manifest-path python/Cargo.toml --out "$work"

cd "$work"
mkdir source
tar -xzf leaselock-*.tar.gz -C source --strip-components=1
# An optimised build would take much longer, and need the same files. The shared folder keeps the compiled
# dependencies for the next run.
CARGO_TARGET_DIR=$repository/target/sdist MATURIN_PEP517_ARGS="--profile dev" \
    pip wheel -q --disable-pip-version-check --no-cache-dir --wheel-dir wheels ./source

python3 -m venv user
user/bin/pip install -q --disable-pip-version-check --no-index wheels/*.whl
# -I ignores PYTHONPATH, which could lead to another copy of the package.
user/bin/python -I - <<'CHECK'
import leaselock

with leaselock.open("memory:").lock("demo") as guard:
    assert guard.is_held
CHECK
echo "works: the sdist"

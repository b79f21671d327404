#!/usr/bin/env bash
# Checks that the Python package's source distribution (sdist) builds on its own: packaging/try_sdist.sh
#
# On a system with no matching wheel, pip builds from the sdist, using only the files in that archive. To reproduce
# that, we unpack it outside the repository, where cargo can't find our workspace or configuration.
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
# Use a debug build, which needs the same files as an optimised one and is much faster. The shared target directory
# caches the compiled dependencies for the next run.
CARGO_TARGET_DIR=$repository/target/sdist MATURIN_PEP517_ARGS="--profile dev" \
    pip wheel -q --disable-pip-version-check --no-cache-dir --wheel-dir wheels ./source

python3 -m venv user
user/bin/pip install -q --disable-pip-version-check --no-index wheels/*.whl
# -I ignores PYTHONPATH, which could point to another copy of the package.
user/bin/python -I - <<'CHECK'
import leaselock

with leaselock.open("memory:").lock("demo") as guard:
    assert guard.is_held
CHECK
echo "works: the sdist"

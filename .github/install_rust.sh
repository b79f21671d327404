#!/usr/bin/env bash
# Installs Rust for the later steps of a job: .github/install_rust.sh [OPTIONS-OF-RUSTUP…]
#
# The version is pinned, because warnings are errors and each new clippy has new ones, which should not fail an
# unrelated push. All workflows share it, so the packages come from the compiler that was tested.
set -euo pipefail

version=1.95.0
rustup toolchain install "$version" --profile minimal "$@"
echo "RUSTUP_TOOLCHAIN=$version" >>"$GITHUB_ENV"

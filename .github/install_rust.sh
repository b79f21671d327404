#!/usr/bin/env bash
# Installs Rust for a job's later steps: .github/install_rust.sh [OPTIONS-OF-RUSTUP…]
#
# The version is pinned because we treat warnings as errors, and a new clippy's lints shouldn't fail an unrelated push.
# All workflows use this version, so packages are built with the compiler that was tested.
set -euo pipefail

version=1.100.1
rustup toolchain install "$version" --profile minimal "$@"
echo "RUSTUP_TOOLCHAIN=$version" >>"$GITHUB_ENV"

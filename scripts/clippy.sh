#!/usr/bin/env bash
# Compiles a crate and lints it in the same pass, with warnings as errors. Cargo calls this in place of
# rustc if RUSTC_WORKSPACE_WRAPPER names it. `cargo clippy` would check all dependencies and all our
# code a second time. Clippy changes some options of the compiler, so never ship such a build.
#
# This needs Bash, because dash drops variables with a hyphen in their name, such as CARGO_BIN_EXE_leaselock-sim.
exec clippy-driver "$@" -D warnings

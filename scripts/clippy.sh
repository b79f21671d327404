#!/usr/bin/env bash
# Compiles and lints a crate in one pass, treating warnings as errors. Point RUSTC_WORKSPACE_WRAPPER at this script, and
# Cargo calls it instead of rustc. A separate `cargo clippy` run would check our code and all its dependencies a second
# time. Never ship such a build, because Clippy changes some compiler options.
#
# This must be a Bash script. dash drops variables with hyphens in their names, such as CARGO_BIN_EXE_leaselock-sim.
exec clippy-driver "$@" -D warnings

#!/usr/bin/env bash
# Implements `benches/run.sh crowds` and `benches/run.sh speed`. The first argument is `crowds` or `speed`.
#
# Builds the program in this directory and runs it. With --baseline COMMIT, also builds it against the library from that
# commit. All other options are passed to the program; see --help.
set -euo pipefail
cd "$(dirname "$0")/../.."

output=target/benches/crowds

# Sets `baseline_program`, and builds it if it doesn't exist yet. Its results are cached in a file next to it. The file
# name includes a checksum of the simulation and this script, so that outdated results are never reused.
build_baseline() { # commit
  local sum sources=$output/$1
  sum=$(cat benches/crowds/run.sh benches/crowds/simulation/*.rs tests/support/src/bucket/*.rs | cksum | cut -d' ' -f1)
  baseline_program=$output/baseline-${1:0:8}-$sum
  [[ ! -x $baseline_program ]] || return 0

  # Combine that commit's library with the current benchmarks, so that the same program measures both libraries.
  # `tar -m` stamps the files with the current time instead of the commit's, because Cargo only rebuilds files that are
  # newer than its last build.
  mkdir -p "$sources"
  git archive "$1" -- . ':!benches' ':!tests/support/src/bucket' | tar -xm -C "$sources"
  tar -c --exclude target benches tests/support/src/bucket | tar -xm -C "$sources"
  build "$sources" "$baseline_program"
}

build() { # sources program
  # Use a low opt-level for this program, because every change to the library recompiles it.
  cargo build -q --profile verify --config profile.verify.package.leaselock-benches.opt-level=1 \
    --bin crowds --manifest-path "$1/benches/Cargo.toml" --target-dir target/benches/cargo
  install target/benches/cargo/verify/crowds "$2"
}

mkdir -p "$output"
options=("$1")
shift
while [[ $# -gt 0 ]]; do
  if [[ $1 == --baseline && $# -gt 1 ]]; then
    commit=$(git rev-parse --verify "$2^{commit}")
    build_baseline "$commit"
    options+=(--baseline-program "$baseline_program")
    shift
  else
    options+=("$1")
  fi
  shift
done

# Run a copy of the binary: it re-executes itself for each trial, and a later build would replace the original.
program=$(mktemp "$output/current.XXXXXX")
trap 'rm -f "$program"' EXIT
build . "$program"
"$program" "${options[@]}"

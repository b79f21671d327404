#!/usr/bin/env bash
# `benches/run.sh crowds` and `benches/run.sh speed`, whose word is the first argument: builds the program in this
# folder, and runs it. With --baseline COMMIT, it also builds it with the library of that commit. The program takes
# all other options; see --help.
set -euo pipefail
cd "$(dirname "$0")/../.."

output=target/benches/crowds

# Sets `baseline_program`, and builds it unless it is there. The program keeps its results beside it. Its
# name has a checksum of the simulation and of this script, so that we never use outdated ones.
build_baseline() { # commit
  local sum sources=$output/$1
  sum=$(cat benches/crowds/run.sh benches/crowds/simulation/*.rs tests/support/src/bucket/*.rs | cksum | cut -d' ' -f1)
  baseline_program=$output/baseline-${1:0:8}-$sum
  [[ ! -x $baseline_program ]] || return 0

  # The library of that commit with the benchmarks of today, so that the same program measures both libraries.
  # Cargo builds again only what is newer than its last build, so the files get the present time and not the commit's.
  mkdir -p "$sources"
  git archive "$1" -- . ':!benches' ':!tests/support/src/bucket' | tar -xm -C "$sources"
  tar -c --exclude target benches tests/support/src/bucket | tar -xm -C "$sources"
  build "$sources" "$baseline_program"
}

build() { # sources program
  # Every change of the library compiles this program again, so we spare it the full optimisation.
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

# We run a copy, because the program starts itself for each trial, and a later build would replace it.
program=$(mktemp "$output/current.XXXXXX")
trap 'rm -f "$program"' EXIT
build . "$program"
"$program" "${options[@]}"

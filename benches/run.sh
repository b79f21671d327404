#!/usr/bin/env bash
# Compares leaselock with Redis, Redlock, etcd, ZooKeeper, PostgreSQL, a naive lock and raw requests to its stores.
# Updates the comparison in docs/internals/performance.md, leaving the rest of the page unchanged. All servers listen
# on the loopback interface, and are stopped at the end.
#
#   benches/run.sh                    run all scenarios (about 15 minutes after the build)
#   benches/run.sh --quick            do a trial run (up to 5 minutes), and report in target/benches/trial
#   benches/run.sh --only handoff     run one scenario, and report in target/benches/trial
#   benches/run.sh --update handoff   run one scenario, and replace its results in docs/internals/performance.md
#   benches/run.sh --competitor redis --competitor leaselock:file
#                                     run only these competitors, as named in benches/peers/competitor.rs
#   benches/run.sh --report           regenerate the report from docs/internals/benchmarks/results.json
#
# The scenarios are: cycle many_locks one_lock processes handoff takeover held latency contention throttled shared
# in_memory. `held` and the scenarios from `latency` on need no lock server. --only and --update may be repeated.
# The page shows cycle, processes, handoff, takeover, latency and contention. The others are only in results.json.
#
# Other benchmarks:
#
#   benches/run.sh crowds --help      simulate crowds of processes in virtual time, without servers
#   benches/run.sh speed --help       simulate steady traffic and slow requests in the same way
#   benches/run.sh speed --baseline COMMIT
#                                     compare with the library from another commit (`crowds` supports this too)
#   benches/run.sh batches --help     measure batches in all four interfaces, and compare with GNU parallel
#   benches/run.sh pool --help        compare a semaphore with a pool of plain locks in a busy service
#   benches/run.sh node               compare the Node.js package with its peers; see benches/node/run.sh for options
#
# Needs Rust (rustup), Python 3 with venv, and npm. When run as root on Debian, it installs everything else.
set -euo pipefail
[[ ${1-} != node ]] || exec "$(dirname "$0")/node/run.sh" "${@:2}"
[[ ${1-} != batches ]] || exec "$(dirname "$0")/batches/run.sh" "${@:2}"
[[ ${1-} != pool ]] || exec "$(dirname "$0")/pool/run.sh" "${@:2}"
cd "$(dirname "$0")/.."
[[ ${1-} != crowds && ${1-} != speed ]] || exec benches/crowds/run.sh "$@"

die() {
  echo "benches: $*" >&2
  exit 1
}

report_only=0
docs=docs/internals
options=()
scenarios=()
while [[ $# -gt 0 ]]; do
  case $1 in
    --quick) options+=("$1") docs=target/benches/trial ;;
    --only | --competitor | --update)
      [[ $# -gt 1 ]] || die "$1 needs a value"
      options+=("$1" "$2")
      [[ $1 == --update ]] || docs=target/benches/trial
      [[ $1 != --only && $1 != --update ]] || scenarios+=("$2")
      shift
      ;;
    --report) report_only=1 ;;
    *) die "unknown option '$1'; the first lines of benches/run.sh list all options" ;;
  esac
  shift
done

needs_servers=$((${#scenarios[@]} == 0 && !report_only))
for scenario in "${scenarios[@]}"; do
  [[ $scenario =~ ^(held|latency|contention|throttled|shared|in_memory)$ ]] || needs_servers=1
done

mkdir -p target/benches "$docs/benchmarks"
[[ $docs == docs/internals ]] || cp docs/internals/performance.md "$docs/"
work=$(mktemp -d "$PWD/target/benches/work.XXXXXX")
# The postgres user needs access to this directory.
chmod 755 "$work"
# shellcheck source-path=SCRIPTDIR source=servers.sh
. benches/servers.sh

# Start private emulators, because load from other users would skew the results.
export LEASELOCK_LOCALSTACK_DIR=$work/localstack
stop() {
  trap - EXIT INT TERM
  stop_servers
  [[ ! -d $LEASELOCK_LOCALSTACK_DIR ]] || localstack/down.sh >/dev/null
  rm -rf "$work"
}
trap stop EXIT
trap 'exit 130' INT
trap 'exit 143' TERM

if ((needs_servers)); then install_servers; fi
features=peers
((!needs_servers)) || features=servers
cargo build -q --release --bin peers --features "$features" --manifest-path benches/Cargo.toml \
  --target-dir target/benches/cargo
# Run a copy of the binary, so that a later build can't replace it.
peers=$work/peers
cp target/benches/cargo/release/peers "$peers"

if [[ $report_only == 1 ]]; then
  "$peers" report "$docs/benchmarks/results.json" "$docs"
  exit
fi

if ((needs_servers)); then
  localstack/up.sh
  start_servers
  export_versions
else
  localstack/up.sh ministack
fi
eval "$(localstack/env.sh)"
export PEERS_DIRECTORY=$work/store PEERS_CHECKER=$work/checker
cargo build -q --profile verify -p leaselock-test-support --bin fault-proxy
proxy=target/verify/fault-proxy
for latency in 0 10 50; do start_proxy $proxy $latency --latency $latency --profile s3 --limits none; done
start_proxy $proxy s3 --latency 60 --profile s3 --limits s3
start_proxy $proxy strict --latency 60 --profile s3 --limits strict
start_proxy $proxy gcs --latency 500 --profile gcs --limits gcs
export PEERS_DATE PEERS_COMMIT
PEERS_DATE=$(date -u +%F)
PEERS_COMMIT=$(git rev-parse --short HEAD 2>/dev/null || echo unknown)
[[ -z $(git status --porcelain -- src crates benches 2>/dev/null) ]] || PEERS_COMMIT+=", changed"

"$peers" measure --to "$docs/benchmarks/results.json" "${options[@]}"
"$peers" report "$docs/benchmarks/results.json" "$docs"
echo "benches: $docs/performance.md"

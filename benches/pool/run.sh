#!/usr/bin/env bash
# Starts a private ministack behind a proxy that imitates S3, and runs main.py against it. Unless --proxy and --python
# name existing builds, makes optimised builds first.
set -euo pipefail
root=$(cd "$(dirname "$0")/../.." && pwd)

die() {
  echo "benches: $*" >&2
  exit 1
}

proxy='' python='' options=()
while [[ $# -gt 0 ]]; do
  case $1 in
    --help) exec sed -n '1,/^"""$/{s/^"""//;p}' "$root/benches/pool/main.py" ;;
    --proxy) proxy=$(realpath -e "${2:?$1 needs a value}") ;;
    --python) python=$(realpath -e "${2:?$1 needs a value}") ;;
    --seconds) options=("$1" "${2:?$1 needs a value}") ;;
    *) die "unknown option '$1'; see benches/run.sh pool --help" ;;
  esac
  shift 2
done

cd "$root"
mkdir -p target/benches
if [[ -z $proxy ]]; then
  cargo build -q --profile verify -p leaselock-test-support --bin fault-proxy
  proxy=$root/target/verify/fault-proxy
fi
if [[ -z $python ]]; then
  python=$root/target/benches/python
  python3 -m venv target/benches/venv
  target/benches/venv/bin/pip install -q --upgrade --target "$python" ./python
fi

work=$(mktemp -d "$root/target/benches/work.XXXXXX")
# shellcheck source-path=SCRIPTDIR source=../servers.sh
. benches/servers.sh
export LEASELOCK_LOCALSTACK_DIR=$work/localstack
trap 'stop_servers; localstack/down.sh >/dev/null; rm -rf "$work"' EXIT
localstack/up.sh ministack >/dev/null
eval "$(localstack/env.sh)"
start_proxy "$proxy" s3 --latency 60 --profile s3 --limits s3
NO_PROXY=127.0.0.1 PYTHONPATH=$python:$root/python/examples python3 -B benches/pool/main.py "${options[@]}"

#!/usr/bin/env bash
# Starts a private MinIO, and runs main.py against it. Unless --command names a build, makes release builds first.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
root=$here/../..
[[ " $* " != *" --help "* ]] || exec "$here/main.py" --help

builds=()
if [[ " $*" != *" --command"* ]]; then
  (
    cd "$root"
    cargo build -q --release -p leaselock-cli
    cargo build -q --release -p leaselock-test-support --bin batch-call
    python3 -m venv target/benches/venv
    target/benches/venv/bin/pip install -q --upgrade --target target/benches/python ./python
    cargo build -q --release -p leaselock-node
    LEASELOCK_ADDON=$PWD/target/release/libleaselock_node.so node/check.sh --build
  )
  builds=(--command "$root/target/release/leaselock" --rust "$root/target/release/batch-call")
  builds+=(--python "$root/target/benches/python" --node "$root/node")
fi

mkdir -p "$root/target/benches"
LEASELOCK_LOCALSTACK_DIR=$(mktemp -d "$root/target/benches/work.XXXXXX")
export LEASELOCK_LOCALSTACK_DIR
trap '"$root/localstack/down.sh" >/dev/null; rm -rf "$LEASELOCK_LOCALSTACK_DIR"' EXIT
"$root/localstack/up.sh" minio >/dev/null
eval "$("$root/localstack/env.sh")"
TMPDIR=$LEASELOCK_LOCALSTACK_DIR "$here/main.py" "${builds[@]}" "$@"

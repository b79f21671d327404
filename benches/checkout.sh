#!/usr/bin/env bash
# benches/checkout.sh COMMIT FOLDER: fills FOLDER with the sources of that commit and the benchmarks of today, so that
# both libraries are measured by the same programs. For example, run `cargo bench` in FOLDER/benches and in benches.
set -euo pipefail
[[ $# == 2 ]] || {
  echo "usage: benches/checkout.sh COMMIT FOLDER" >&2
  exit 2
}
mkdir -p "$2"
folder=$(cd "$2" && pwd)
cd "$(dirname "$0")/.."
[[ ! -e $folder/.git ]] || {
  echo "benches: $folder is a working copy, whose files would be overwritten" >&2
  exit 1
}

# Cargo builds again only what is newer than its last build, so the files get the present time and not the commit's.
git archive "$1" -- . ':!benches' | tar -xm -C "$folder"
tar -c --exclude target benches tests/support/src/bucket | tar -xm -C "$folder"

# Older libraries have these types at their root, and their `Shard` dereferences to its guard.
if grep -q '^pub use primitives::shards::' "$folder/src/lib.rs"; then
  sed -i.orig 's/^mod quorum;/pub &/' "$folder/src/lib.rs"
  echo 'pub mod shards { pub use crate::Shard; }
    impl Shard { pub fn guard(&self) -> &LockGuard { self } }' >>"$folder/src/lib.rs"
fi

# They also have other methods for readers and permits, and the oldest report a loss as an outcome of the release.
cd "$folder"
if ! grep -rq 'pub fn reader(' src; then
  sed -i.orig -e 's/\.reader()\.acquire()/.read()/' -e 's/\.permits(1)//' -e 's/let worker = /let mut worker = /' \
    benches/crowds/simulation/process.rs benches/peers/scenarios/shared.rs
fi
if grep -rq 'ReleaseOutcome::AlreadyLost' src; then
  sed -i.orig 's/ReleaseOutcome::Released => {}/& ReleaseOutcome::AlreadyLost(_) => observer.on_failed_call("Lost"),/' \
    benches/crowds/simulation/process.rs
fi

# The command `elect` of older commits waits for a plain lock.
if ! grep -rq 'store\.election(' cli/src; then
  sed -i.orig 's/\.election("x")\.to_lock()/.lock("x")/' benches/crowds/simulation/traffic.rs
fi

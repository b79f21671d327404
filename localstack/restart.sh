#!/usr/bin/env bash
# Kills emulators that `up.sh` started, and restarts them on the same ports.
#   localstack/restart.sh ministack            restart immediately
#   localstack/restart.sh --after 3 gcs        restart after 3 seconds
# Data survives the restart if `up.sh` ran with LEASELOCK_LOCALSTACK_KEEP=1. The exception is Azurite, which always
# comes back empty, because its disk writes lag by seconds.
set -euo pipefail

# shellcheck source-path=SCRIPTDIR source=lib.sh
. "$(dirname -- "${BASH_SOURCE[0]}")/lib.sh"

pause=0
if [[ ${1:-} == --after ]]; then
  pause=${2:?seconds}
  shift 2
fi
check_names "$@"
[[ $# -gt 0 ]] || die "name a store: ${all_stores[*]}"
for store in "$@"; do
  url_of "$store" >/dev/null || die "$store is not running"
  for process in $(processes_of "$store"); do
    end_process "$process" KILL
  done
done
sleep "$pause"
for store in "$@"; do
  for process in $(processes_of "$store"); do
    mapfile -d '' -t command <"$run_dir/$process.command"
    launch "$process" "${command[@]}"
  done
done
for store in "$@"; do
  await "$store" "$(url_of "$store")" || die "$store did not become ready again"
done

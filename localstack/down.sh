#!/usr/bin/env bash
# Stops the emulators that `up.sh` started. Other processes are left alone.
#   localstack/down.sh                    all emulators
#   localstack/down.sh ministack          only those named
set -euo pipefail

# shellcheck source-path=SCRIPTDIR source=lib.sh
. "$(dirname -- "${BASH_SOURCE[0]}")/lib.sh"

check_names "$@"
wanted=("$@")
[[ $# -gt 0 ]] || wanted=("${all_stores[@]}")
[[ -d $run_dir ]] || {
  echo "localstack: no emulator is running"
  exit 0
}
lock_scripts

stopped=()
failed=0
for store in "${wanted[@]}"; do
  ! was_started "$store" || stopped+=("$store")
  stop_store "$store" || failed=1
done
if [[ $# -eq 0 && $failed -eq 0 ]]; then
  rm -rf "${run_dir:?}" "${data_dir:?}"
fi
if [[ ${#stopped[@]} -eq 0 ]]; then
  echo "localstack: no emulator is running"
else
  echo "localstack: stopped: ${stopped[*]}"
fi
exit "$failed"

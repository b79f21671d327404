#!/usr/bin/env bash
# Prints the URLs of the running stores as shell variables: eval "$(localstack/env.sh)"
set -euo pipefail

# shellcheck source-path=SCRIPTDIR source=lib.sh
. "$(dirname -- "${BASH_SOURCE[0]}")/lib.sh"

found=0
for store in "${all_stores[@]}"; do
  was_started "$store" || continue
  if is_running "$store" && line=$(grep "^export $(variable_of "$store")=" "$run_dir/env" 2>/dev/null); then
    printf '%s\n' "$line"
    found=1
  else
    echo "localstack: $store is not running any more; start it again with localstack/up.sh $store" >&2
  fi
done
[[ $found == 1 ]] || die "no emulator is running; start them with localstack/up.sh"

#!/usr/bin/env bash
# Creates the bucket `locks` in each store, and then the same object twice. The store must refuse the second
# one. Checks the stores of the LEASELOCK_TEST_* variables. Without such variables, it checks all running
# emulators.
set -euo pipefail

# shellcheck source-path=SCRIPTDIR source=lib.sh
. "$(dirname -- "${BASH_SOURCE[0]}")/lib.sh"

if ! compgen -e LEASELOCK_TEST_ >/dev/null; then
  exports=$("$here/env.sh")
  eval "$exports"
fi

failed=0
for variable in $(compgen -e LEASELOCK_TEST_); do
  case ${!variable} in
    s3://* | az://* | gs://*) ;;
    *) continue ;;
  esac
  if "$here/stores.py" check "${!variable}"; then
    echo "ok      $variable"
  else
    echo "FAILED  $variable"
    failed=1
  fi
done
exit "$failed"

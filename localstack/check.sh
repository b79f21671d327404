#!/usr/bin/env bash
# Checks the stores named by the LEASELOCK_TEST_* variables, or all running emulators if none of these is set. For each
# store, it creates the `locks` bucket and then creates the same object twice. The store must reject the second write.
# The requests are sequential, so this can't detect a server that checks the condition and writes in two separate steps.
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

#!/usr/bin/env bash
# Runs work while holding a lock. Usage: bash hold.bash LOCK SECONDS
#
# Requires Bash 4 and jq. If the lock is lost, the script exits between steps. Only `leaselock run` can stop a step that
# is already running.
set -euo pipefail

coproc HOLD { exec leaselock hold -- "$1"; }
# Duplicate the descriptors: Bash closes the originals when leaselock exits, before we've read its last event.
exec {events}<&"${HOLD[0]}" {requests}>&"${HOLD[1]}"
hold=$!

# If the lock is lost, leaselock may already have exited. Catch SIGPIPE so that a write doesn't kill the script before
# it reads the `lost` event. Don't use `trap '' PIPE`: children would inherit it, and their pipelines could hang.
trap : PIPE
send() { echo "$1" >&"$requests" || true; }

# Reads events until the one named $1, which it leaves in $line. Fails if the lock may have been lost.
await() {
    while read -r -u "$events" line; do
        case $(jq -r .event <<<"$line") in
            "$1") return 0 ;;
            lost | unconfirmed)
                # No step is running, so end the lease now. Then the next holder doesn't have to wait for a broken lease
                # to expire.
                send "interrupt the lock was not confirmed"
                wait "$hold" || true
                return 1
                ;;
        esac
    done
    return 1
}

await held
echo "working with token $(jq .token <<<"$line")"
for ((step = 0; step < $2; step++)); do
    send confirm
    await confirmed
    sleep 1
done
send release
await released
wait "$hold"
echo "done"

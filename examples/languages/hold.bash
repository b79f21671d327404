#!/usr/bin/env bash
# Works under a lock: bash hold.bash LOCK SECONDS
#
# Needs Bash 4 and jq. A loss ends the script between two steps. Only `leaselock run` can stop a step.
set -euo pipefail

coproc HOLD { exec leaselock hold -- "$1"; }
# Bash closes the originals when leaselock exits, with its last event unread.
exec {events}<&"${HOLD[0]}" {requests}>&"${HOLD[1]}"
hold=$!

# After a loss, leaselock may have exited, and a write must not end the script before it reads `lost`.
# Don't use `trap '' PIPE`: children would inherit it, and their pipelines could hang.
trap : PIPE
send() { echo "$1" >&"$requests" || true; }

# Reads into $line up to the event $1. Fails if the lock may be lost.
await() {
    while read -r -u "$events" line; do
        case $(jq -r .event <<<"$line") in
            "$1") return 0 ;;
            lost | unconfirmed)
                # No step is running, so the next holder need not wait for the end of a broken lease.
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

#!/bin/sh
# The CLI worker for ../packed_on_platform.py. $LEASELOCK is the command that starts the CLI. The other workers in this
# directory implement the same subcommands:
#
#   hold NAME               prints the token, then "lost" once the lock is broken
#   once NAME               prints "working" unless the key has already succeeded
#   count NAME FILE ROUNDS  in each round, acquires the lock and appends its token to FILE twice
# shellcheck disable=SC2016 # The inner shells expand their variables.
set -eu

case $1 in
    hold)
        code=0
        $LEASELOCK run "$2" -- sh -c 'echo "$LEASELOCK_TOKEN"; exec sleep 300' 2>/dev/null || code=$?
        [ $code = 120 ] && echo lost
        ;;
    once)
        $LEASELOCK -q run --once "$2" -- echo working
        ;;
    count)
        for _ in $(seq "$4"); do
            $LEASELOCK -q run "$2" -- sh -c 'echo "$LEASELOCK_TOKEN"; sleep 0.05; echo "$LEASELOCK_TOKEN"' >>"$3"
        done
        ;;
esac

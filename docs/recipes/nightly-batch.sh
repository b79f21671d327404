# Runs a batch every night, under a new prefix for each period. See docs/tools/each.md. ./make-list prints the items,
# and ./load.sh loads one.
#
# A job runs on one host at a time. To have several hosts work concurrently, give each its own job name, such as
# `nightly/web-1`, with the same schedule and prefix. Two nights can then overlap, so the work should lock what it
# replaces, as delta_load.py does.
#
# This job never returns to an earlier night, as those in docs/tasks/pipelines.md do. To finish one, find its prefix
# with `leaselock history --since 30d import/`, and run that night's list under the job's lock:
#
#     leaselock run --max-hold 8h nightly -- leaselock each --retention 30d import/PERIOD -- ./load.sh <old-list
#
# Without a retention, records are kept forever. With one, `prune` reduces an old batch to one small record:
#
#     leaselock prune import/ --older-than 30d --also payloads,crashes
#
# shellcheck shell=sh disable=SC2016

leaselock run --once-per @daily --timezone UTC --max-hold 8h nightly -- bash -c '
    list=$(./make-list) &&
    leaselock each --retention 30d "import/$LEASELOCK_PERIOD" -- ./load.sh <<<"$list"'

# Runs a service's schema migrations, one replica at a time. Follow the rules in docs/tasks/functions.md.
#
# `CREATE INDEX CONCURRENTLY` can't run in a transaction, so make it the only statement in its migration. Don't add `IF
# NOT EXISTS`. Stopping a replica can leave an invalid index, which the next replica would then record as done. Without
# the clause, every replica with this migration fails after a stop, as it should, since the index may be invalid. To
# recover, run `DROP INDEX CONCURRENTLY` and restart a replica. A plain `DROP INDEX` blocks queries on the table while
# the stopped replica's index build is still running.
#
# Some other tools leave their own lock behind when stopped, and later replicas fail. Check what the interrupted
# migration did, then remove that lock by hand.
#
# shellcheck shell=sh

leaselock run --wait 30m --ttl 2m schema/shop -- dbmate migrate

# Runs a service's schema migrations, one replica at a time. Have each replica run this, and start only if it succeeds.
#
# Every replica runs the command, even an old one that restarts. So use this only with a tool that records its
# migrations in the database, never with bare SQL or a tool that syncs the schema to its model. Don't add `--once`,
# because its recorded success would outlive a database rollback or restore.
#
# If a replica is stopped, a statement it already sent keeps running alongside the next replica. Make all row changes in
# the same transaction that records the migration, or they can be applied twice.
#
# `CREATE INDEX CONCURRENTLY` can't run in a transaction, so make it the only statement in its migration. Don't add `IF
# NOT EXISTS`. Stopping a replica can leave an invalid index, which the next replica would then record as done. Without
# the clause, every replica with this migration fails after a stop, as it should, since the index may be invalid. To
# recover, run `DROP INDEX CONCURRENTLY` and restart a replica. A bare `DROP INDEX` blocks queries on the table while
# the stopped replica's index build is still running.
#
# Some other tools leave their own lock behind when stopped, and later replicas fail. Check what the interrupted
# migration did, then remove that lock by hand.
#
# shellcheck shell=sh

leaselock run --wait 30m --ttl 2m schema/shop -- dbmate migrate

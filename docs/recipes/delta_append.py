# Appends to a Delta Lake table, and creates it if necessary. `orders` is a polars frame with your job's rows. Follow
# the rules in docs/tasks/tables.md.
#
# Two jobs can both create the same table, even with `mode="error"`, and the later schema replaces the earlier one. So
# even append-only jobs must create the table under the exclusive lock.
#
# This append isn't safe to retry, because a commit that raises may be in the table.
#
# ruff: noqa: F821

# pip install deltalake==1.8.0 polars==2.2.0
import leaselock
from deltalake import DeltaTable, write_deltalake

store = leaselock.open("s3://lake/locks")

if not DeltaTable.is_deltatable("s3://lake/events"):
    with store.write_lock("events"):
        write_deltalake("s3://lake/events", orders.clear(), mode="ignore")

with store.read_lock("events"):
    write_deltalake("s3://lake/events", orders, mode="append")

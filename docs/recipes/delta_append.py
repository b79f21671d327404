# Appends to a Delta Lake table, and creates it if necessary. `orders` is a polars frame with your job's rows. Follow
# the rules in docs/tasks/tables.md.
#
# This append isn't safe to retry, because a commit that raises may be in the table.
#
# ruff: noqa: F821

# pip install deltalake==1.8.0 polars==2.2.0
import leaselock
from deltalake import write_deltalake

store = leaselock.open("s3://lake/locks")

with store.write_lock("events"):
    write_deltalake("s3://lake/events", orders, mode="append")

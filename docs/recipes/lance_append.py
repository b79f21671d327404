# Appends to a Lance table, and creates it if necessary. `orders` is a polars frame with your job's rows. Follow the
# rules in docs/tasks/tables.md.
#
# - This append isn't safe to retry, because a commit that raises may be in the table.
# - Don't pass a lock as Lance's `commit_lock` on a store with conditional writes, because Lance then disables its own
#   protection.
#
# ruff: noqa: F821

# pip install pylance==15.0.0 polars==2.2.0
import lance
import leaselock

store = leaselock.open("s3://lake/locks")

with store.write_lock("events"):
    lance.write_dataset(orders.to_arrow(), "s3://lake/events.lance", mode="append")

# Appends to a Lance table, and creates it if necessary. `orders` is a polars frame with your job's rows. Follow the
# rules in docs/tasks/tables.md.
#
# - An append that starts before the table exists replaces whatever other jobs write in the meantime. Create the empty
#   table first, under the exclusive lock or with `once`. If you ever drop the table, `forget` the key too.
# - This append isn't safe to retry, because a commit that raises may be in the table.
# - Don't pass a lock as Lance's `commit_lock` on a store with conditional writes, because Lance then disables its own
#   protection.
#
# ruff: noqa: F821

# pip install pylance==15.0.0 polars==2.2.0
import lance
import leaselock

store = leaselock.open("s3://lake/locks")


def append(rows):
    lance.write_dataset(rows.to_arrow(), "s3://lake/events.lance", mode="append")


store.once("create/events").run(lambda: append(orders.clear()))
with store.read_lock("events"):
    append(orders)

# Appends a day's rows to a Delta Lake table once. Follow the rules in docs/tasks/tables.md. `orders` is a polars frame
# with your job's rows.
#
# This commits the `once` key along with the rows, so that the next attempt can find it. Delta also requires a version
# number, but any will do.
#
# The key stays in the table after `forget` or a table `restore`, so load corrected rows under a new key.
#
# ruff: noqa: F821

# pip install deltalake==1.8.0 polars==2.2.0
import leaselock
from deltalake import CommitProperties, DeltaTable, Transaction, write_deltalake

store = leaselock.open("s3://lake/locks")


@store.once("append/{day}")
def append(day, rows, *, guard):
    table = DeltaTable("s3://lake/orders")
    if table.transaction_version(guard.key) is None:
        mark = CommitProperties(app_transactions=[Transaction(guard.key, 1)])
        write_deltalake(table, rows, mode="append", commit_properties=mark)


with store.write_lock("orders"):
    append(day, orders)

# Loads days into a Delta Lake table, in a batch whose items each replace their own rows. Follow the rules in
# docs/tasks/tables.md. `days` is your list, and `fetch_orders` returns a day's rows as a polars frame.
#
# An empty result deletes the day's rows, so `fetch_orders` must raise if the source isn't ready. It must also always
# return the same column types.
#
# ruff: noqa: F821

# pip install deltalake==1.8.0 polars==2.2.0
import leaselock
from deltalake import write_deltalake

store = leaselock.open("s3://lake/locks")


def load_orders(day):
    with store.lock(f"loading/{day}") as guard:
        rows = fetch_orders(day)
        with store.write_lock("orders"):
            guard.check()  # if the day's lock was lost, the table may have newer rows
            write_deltalake("s3://lake/orders", rows, mode="overwrite", predicate=f"day = '{day}'")


store.each("load/7").run(days, load_orders)

# Adds rows to an existing table in a DuckDB file. `orders` is a polars frame with your job's rows. Follow the rules in
# docs/tasks/tables.md.
#
# - While one process has the file open for writing, no other process can open it at all. Read-only jobs should
#   therefore take `store.read_lock("shop")` and connect with `read_only=True`.
# - This append isn't safe to retry, because a commit that raises may be in the table.
#
# ruff: noqa: F821

# pip install duckdb==2.0.1 polars==2.2.0 pyarrow==26.0.1
import duckdb
import leaselock

store = leaselock.open("s3://lake/locks")

with store.write_lock("shop"), duckdb.connect("/mnt/share/shop.duckdb") as database:
    database.register("new_rows", orders)
    database.execute("INSERT INTO orders BY NAME FROM new_rows")

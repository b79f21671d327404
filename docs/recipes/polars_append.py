# Adds rows to an existing Parquet file. `orders` is a polars frame with your job's rows. Follow the rules in
# docs/tasks/tables.md.
#
# - Only use this recipe with a bucket. In a directory, `write_parquet` overwrites the file in place, so stopping a job
#   can destroy the whole table.
# - This append isn't safe to retry, because a commit that raises may be in the table.
#
# ruff: noqa: F821

# pip install polars==2.2.0
import leaselock
import polars

store = leaselock.open("s3://lake/locks")

with store.write_lock("daily") as guard:
    daily = polars.read_parquet("s3://lake/daily.parquet")
    guard.check()  # if the lock was lost, the file may have newer rows
    polars.concat([daily, orders]).write_parquet("s3://lake/daily.parquet")

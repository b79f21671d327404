# Replaces the rows with matching ids in an existing Iceberg table, and adds the new ones. `orders` is a polars frame
# with your job's rows. Follow the rules in docs/tasks/tables.md.
#
# - Don't use PyIceberg's `upsert` instead, because it keeps the rows from both a late commit and its retry. The recipe
#   has the same problem if you change the table's `write.update.isolation-level` from its default to `snapshot`.
# - On AWS Glue, keep retries off, as the recipe does. Otherwise a lost response can make PyIceberg mistake its own
#   commit for a conflict and delete that commit's files, leaving the table unreadable. Other catalogs ignore the
#   setting.
#
# ruff: noqa: F821

# pip install "pyiceberg[glue,pyarrow,sql-sqlite]==0.12.0" polars==2.2.0
import leaselock
from pyiceberg.catalog import load_catalog
from pyiceberg.expressions import In

store = leaselock.open("s3://lake/locks")

rows = orders.unique("id", keep="last")
catalog = load_catalog("default", **{"glue.max-retries": 0})
with store.write_lock("orders"):
    table = catalog.load_table("shop.orders")
    table.overwrite(rows.to_arrow(), In("id", rows["id"].to_list()))

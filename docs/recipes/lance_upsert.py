# Merges rows into an existing Lance table by `id`. `orders` is a polars frame with your job's rows. Follow the rules in
# docs/tasks/tables.md.
#
# - The table needs `id` as its primary key, or Lance keeps the rows from both a late commit and its retry. Create it
#   with lance_create.py. If you ever overwrite the table, cast the rows to that schema, or the primary key is lost.
# - Don't pass a lock as Lance's `commit_lock` on a store with conditional writes, because Lance then disables its own
#   protection.
#
# ruff: noqa: F821

# pip install pylance==15.0.0 polars==2.2.0
import lance
import leaselock

store = leaselock.open("s3://lake/locks")

rows = orders.unique("id", keep="last")
with store.write_lock("orders"):
    merge = lance.dataset("s3://lake/orders.lance").merge_insert("id")
    merge.when_matched_update_all().when_not_matched_insert_all().execute(rows)

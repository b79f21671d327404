# Creates a Lance table with `id` as its primary key, which lance_upsert.py needs. If you ever overwrite the table, cast
# the rows to this schema, or the primary key is lost.

# pip install pylance==15.0.0 polars==2.2.0
import lance
import leaselock
import pyarrow

store = leaselock.open("s3://lake/locks")

is_key = {"lance-schema:unenforced-primary-key": "true"}
key = pyarrow.field("id", "int64", nullable=False, metadata=is_key)
schema = pyarrow.schema([key, ("day", "large_string")])
with store.write_lock("orders"):
    lance.write_dataset(schema.empty_table(), "s3://lake/orders.lance")

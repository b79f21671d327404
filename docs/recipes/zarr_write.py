# Writes your job's `count` to the cell `day` of an existing Zarr array. Follow the rules in docs/tasks/tables.md.
#
# - To change one cell, Zarr rewrites a whole chunk, or a whole shard of chunks. Jobs must therefore take turns even
#   when they write different parts of a chunk or shard.
# - Zarr's `append` stores the new length before the data, so a failure leaves a value that was never written. Append
#   with Icechunk instead, which commits both together. See icechunk_append.py.
#
# ruff: noqa: F821

# pip install zarr==3.5.0 s3fs==2026.9.0
import leaselock
import zarr

store = leaselock.open("s3://lake/locks")

options = {"use_listings_cache": False}  # None for a directory
with store.write_lock("visits"):
    zarr.open_array("s3://lake/visits.zarr/counts", storage_options=options)[day] = count

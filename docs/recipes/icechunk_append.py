# Appends your job's `day` to an array in an existing Icechunk repository. Follow the rules in docs/tasks/tables.md.
#
# - Don't replace the lock with retries on `ConflictError`. Without the lock, Icechunk can raise that error for a commit
#   that it did store.
# - This append isn't safe to retry, because a commit that raises may be in the table.
#
# ruff: noqa: F821

# pip install icechunk==2.4.1 zarr==3.5.0
import icechunk
import leaselock
import zarr

store = leaselock.open("s3://lake/locks")

storage = icechunk.s3_storage(bucket="lake", prefix="visits", from_env=True)
with store.write_lock("visits") as guard:
    session = icechunk.Repository.open(storage).writable_session("main")
    zarr.open_array(session.store, path="days").append([day])
    guard.check()
    session.commit(f"day {day}")

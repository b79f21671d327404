# A Dagster asset that holds a lock. It waits up to 600 seconds, then fails with `leaselock.Timeout`. `shop` stands for
# your code and `lake` for your bucket. See docs/tasks/functions.md.
#
# Yield the asset's data inside the block instead of returning it. Dagster's I/O manager writes the data after your
# function hands it over. `return` would release the lock before that write, whereas `yield` keeps the block open until
# the write ends.
#
# An asset that writes its own data inside the block doesn't need `yield`. Either way, Dagster loads the asset's inputs
# before calling your function, so if another holder may change some data, read it inside the block.

# pip install dagster==1.13.35
import leaselock
from dagster import Output, asset
from shop import load_orders


@asset
def orders():
    with leaselock.open("s3://lake/locks").lock("etl/orders", timeout=600) as guard:
        rows = load_orders()
        guard.check()  # if the lock was lost, the asset may have newer rows
        yield Output(rows)

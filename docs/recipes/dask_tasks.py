# Loads each day once, in Dask tasks. `shop` stands for your code and `lake` for your bucket. See
# docs/tasks/functions.md.
#
# Dask may repeat a task, so this uses `once` rather than a lock. The work must still be safe to repeat, and return at
# most a small JSON value. Pass the days as strings, so that each day maps to one key. A task that's reported as
# cancelled may keep running, and then holds its key until it ends.
#
# Give `load_orders` a `guard` parameter, and call `guard.check()` just before it writes.

# pip install dask==2026.11.0 distributed==2026.11.0
import leaselock
from shop import load_orders


def load(store, day):
    return store.once(f"orders/{day}").run(load_orders, day)


def load_all(client, days):
    store = leaselock.open("s3://lake/locks")
    return client.gather([client.submit(load, store, day, pure=False) for day in days])

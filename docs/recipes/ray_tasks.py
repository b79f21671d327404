# Loads each day once, in Ray tasks. `shop` stands for your code and `lake` for your bucket. See
# docs/tasks/functions.md.
#
# Ray may repeat a task, so this uses `once` rather than a lock. The work must still be safe to repeat, and return at
# most a small JSON value. Pass the days as strings, so that each day maps to one key. A task that's reported as
# cancelled may keep running, and then holds its key until it ends.
#
# Give `load_orders` a `guard` parameter, and call `guard.check()` just before it writes.

# pip install ray==2.61.0
import leaselock
import ray
from shop import load_orders


@ray.remote
def load(store, day):
    return store.once(f"orders/{day}").run(load_orders, day)


def load_all(days):
    store = leaselock.open("s3://lake/locks")
    return ray.get([load.remote(store, day) for day in days])

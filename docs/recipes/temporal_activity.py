# Loads each day once, in a Temporal activity. `shop` stands for your code and `lake` for your bucket. See
# docs/tasks/functions.md.
#
# - Give the work its own timeout, for example on each request. Temporal's timeout can't interrupt a blocking call, so
#   an attempt that hangs in one keeps holding the key, and every retry waits for it.
# - The work must still be safe to repeat, and return at most a small JSON value.
# - Give `load_orders` a `guard` parameter, and call `guard.check()` just before it writes.

# pip install temporalio==1.38.0
from datetime import timedelta

from temporalio import activity, workflow

with workflow.unsafe.imports_passed_through():
    import leaselock
    from shop import load_orders


@activity.defn
def load(day: str) -> str:
    store = leaselock.open("s3://lake/locks")
    return store.once(f"orders/{day}").run(load_orders, day)


@workflow.defn
class LoadDay:
    @workflow.run
    async def run(self, day: str) -> str:
        return await workflow.execute_activity(load, day, start_to_close_timeout=timedelta(minutes=5))

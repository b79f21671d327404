# An Airflow task that holds a lock. It waits up to 600 seconds, then fails with `leaselock.Timeout`. `shop` stands for
# your code and `lake` for your bucket. See docs/tasks/functions.md.
#
# A lock doesn't make `retries=3` safe, so make your writes safe to repeat. Pass the lock's guard to your code, and
# call `guard.check()` just before it writes.

# pip install apache-airflow==3.3.2
import leaselock
from airflow.sdk import DAG, task
from shop import load_orders


@task(retries=3)
def load():
    with leaselock.open("s3://lake/locks").lock("etl/orders", timeout=600):
        load_orders()


with DAG("nightly", schedule="@daily") as nightly:
    load()

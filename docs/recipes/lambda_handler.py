# An AWS Lambda handler that lets only one invocation load orders at a time. `shop` stands for your code and `lake` for
# your bucket. Follow the rules in docs/tasks/functions.md. We test it in AWS's runtime client, but haven't run it on
# AWS itself.
#
# A 60 s function timeout suits this handler; Lambda's default of 3 s doesn't.

# pip install awslambdaric==4.2.3
import leaselock
from shop import load_orders

RESERVE = 30  # Up to 20 s for load_orders, and one TTL for the release.

store = leaselock.open("s3://lake/locks")


def handler(event, context):
    # Wait for the lock only for as long as that leaves time for the work.
    seconds_left = context.get_remaining_time_in_millis() / 1000
    timeout = max(0, seconds_left - RESERVE)
    with store.lock("orders/load", ttl=10, timeout=timeout):
        return load_orders(event["day"])

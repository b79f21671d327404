# An AWS Lambda handler that ships an order, and skips duplicate events. `shop` stands for your code and `lake` for your
# bucket. Follow the rules in docs/tasks/functions.md. We test it in AWS's runtime client, but not on AWS itself.
#
# A 60 s function timeout suits this handler; Lambda's default of 3 s doesn't.

# pip install awslambdaric==4.2.3
import time

import leaselock
from shop import ship

WORK_TIME = 20  # leaselock doesn't enforce this, so `ship` has its own timeout.
store = leaselock.open("s3://lake/locks")


def handler(event, context):
    deadline = time.time() + context.get_remaining_time_in_millis() / 1000
    once = store.once(f"ship/{event['order']}", ttl=10, deadline=deadline, work_time=WORK_TIME)
    once.run(lambda: ship(event["order"], timeout=WORK_TIME))

# A detached lease in a Lambda durable function, as described in docs/tools/detached-leases.md. We test it in AWS's
# local runner, but not on AWS itself.
#
# The engine retries steps. A retried `acquire` would be blocked by its own lease, so it runs under `once`, and every
# attempt gets the same lease. `with` would release the lock on any error, so the release is a separate step.
#
# - The key must be unique to this execution, or the step would get another execution's lease.
# - The TTL must cover a step plus the delay after it.
# - While the lock is busy, the engine retries the first step, and eventually fails.
# - The first step can leave the lock blocked for one TTL. This happens if an attempt dies before `once` records its
#   lease, or is still running after the execution has failed.
# - The lock doesn't stop two attempts of the same step from overlapping. The earlier attempt can even continue after
#   the release. If that would be harmful, add fencing: see docs/tools/fences.md.
#
# pip install aws-durable-execution-sdk-python==3.0.1
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import leaselock
from aws_durable_execution_sdk_python import DurableContext, durable_execution
from aws_durable_execution_sdk_python.exceptions import StepError
from shop import deploy, migrate

store = leaselock.open("s3://lake/locks")


@durable_execution
def handler(event: Any, context: DurableContext) -> None:
    execution = leaselock.escape(context.execution_context.durable_execution_arn)
    lock = store.lock("deploy/production", ttl=1200, auto_renew=False)

    def acquire(_: object) -> str:
        once = store.once(f"deploy/executions/{execution}", retention=30 * 86400)
        return once.run(lambda: lock.acquire(timeout=0).detach()["holder"])

    def locked(work: Callable[[Any], object]) -> None:
        lock.resume(holder).detach()  # Renews the lease, or raises Lost.
        work(event)
        lock.resume(holder).detach()

    def give_up(_: object) -> None:
        with suppress(leaselock.Lost), lock.resume(holder) as guard:
            guard.mark_failed("a step has failed")

    holder = context.step(acquire, name="acquire")
    try:
        context.step(lambda _: locked(migrate), name="migrate")
        context.step(lambda _: locked(deploy), name="deploy")
    except StepError:  # A `finally` would also run before each retry.
        context.step(give_up, name="give-up")
        raise
    with suppress(StepError):  # The work is done, and the lease will expire.
        context.step(lambda _: lock.release_detached(holder), name="release")

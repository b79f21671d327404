"""A payment service that charges once per idempotency key, however many processes serve it.

    pip install ./python fastapi httpx uvicorn
    export LEASELOCK_STORE=s3://my-bucket/locks PROVIDER_URL=https://provider.example
    uvicorn --app-dir python/examples payment_service:app --workers 4

    curl localhost:8000/payments -H 'Idempotency-Key: order-7' --json '{"user": "ana@example.com", "amount": "9.99"}'

Three mechanisms work together:

1. `once` calls the provider only once for duplicate requests, and returns the same receipt for all of them.
2. The provider's own idempotency key is derived from the `once` *key*. If a process dies between charging and recording
   the receipt, the next attempt calls the provider again. No lock can prevent that, but the provider recognises the key
   and doesn't charge twice.
3. A per-user lock serializes a user's different payments, for example to check their spending limit. The lock is held
   *outside* the `once`. If it were inside and its lease were lost after the charge, leaving its block would raise
   `Lost`, and the successful charge would count as failed.

Adapt `charge` to your provider's requests and refusals.

On AWS, attach `holder.json` from `docs/policies/` twice: for the names below `payments/`, and for those below `users/`.

If you also have scheduled jobs, put payments in a separate store alongside theirs, such as `s3://my-bucket/payments`.
Without a prefix argument, `leaselock ls` and `leaselock history --since` list every record in a store.

These tests run this file:

- `python/tests/test_payment_service.py`: on MinIO, with duplicates, deployments, kills and outages.
- `tests/interop/test_payments.py`: while `leaselock prune` deletes its old records.
- `tests/interop/test_permissions.py`: with only the policies in `docs/policies/`.
"""

import os
import uuid
from datetime import timedelta
from decimal import Decimal
from typing import Annotated

import httpx
from fastapi import FastAPI, Header, HTTPException, Request
from fastapi.responses import JSONResponse
from pydantic import BaseModel, Field

import leaselock

#: Lease TTL in seconds. After a crash, a retried payment waits about this long.
TTL = float(os.environ.get("LEASE_TTL", 30))
#: How long a repeated request gets the original receipt instead of being treated as a new payment.
RETENTION = timedelta(days=30)

app = FastAPI()
store = leaselock.open(os.environ["LEASELOCK_STORE"])
provider = httpx.AsyncClient(base_url=os.environ["PROVIDER_URL"], timeout=20)


class Payment(BaseModel):
    user: str = Field(pattern=r"\S")
    # If the provider had to round the amount, its receipt wouldn't match the payment.
    amount: Decimal = Field(gt=0, decimal_places=2)


class Receipt(BaseModel):
    charge: str
    amount: Decimal


@store.once(
    # Clients choose their keys, so two users may choose the same one.
    "payments/user-{payment.user:escape}/key-{key:escape}",
    fingerprint=lambda key, payment: payment.model_dump(exclude_defaults=True),
    encode=lambda receipt: receipt.model_dump(mode="json"),
    decode=Receipt.model_validate,
    retention=RETENTION,
    ttl=TTL,
    timeout=10,
)
async def charge(guard: leaselock.Run, key: str, payment: Payment) -> Receipt:
    response = await provider.post(
        "/charges",
        # Not the whole model, because a provider may refuse a retry with a new field.
        json={"user": payment.user, "amount": str(payment.amount)},
        # The key is the same in every attempt, and `guard.token` is not.
        # We send a UUID made from it, because providers limit the length.
        headers={"Idempotency-Key": str(uuid.uuid5(uuid.NAMESPACE_URL, guard.key))},
    )
    # Only 402 says that nothing was charged. After a 401 or a 409, an earlier attempt
    # may have paid, and a client that heard of a refusal would pay under a new key.
    if response.status_code == 402:
        # An exception records no success. The client can try another card under a new
        # key, because the provider may repeat its refusal for this one.
        raise HTTPException(402, f"the provider refused the payment: {response.text}")
    receipt = Receipt.model_validate(response.raise_for_status().json())
    # An attempt that crashed has left no fingerprint, but the provider may return its receipt.
    if receipt.amount != payment.amount:
        raise HTTPException(422, "this key was already used for another payment")
    return receipt


@app.post("/payments")
async def pay(
    payment: Payment,
    idempotency_key: Annotated[str, Header(min_length=1)],
) -> Receipt:
    name = f"users/{leaselock.escape(payment.user)}"
    async with store.lock(name, ttl=TTL, timeout=10):
        return await charge(idempotency_key, payment)


def refuse(status: int, detail: str, *, retry: bool = False) -> JSONResponse:
    headers = {"Retry-After": "1"} if retry else None
    return JSONResponse({"detail": detail}, status, headers)


@app.exception_handler(leaselock.LeaselockError)
@app.exception_handler(httpx.HTTPError)
async def handle_error(request: Request, error: Exception) -> JSONResponse:
    if isinstance(error, leaselock.InvalidName):
        return refuse(400, "the user or the key looks like a missing value")
    if isinstance(error, leaselock.FingerprintMismatch):
        return refuse(422, "this key was already used for another payment")
    if isinstance(error, leaselock.ResultMissing):
        return refuse(410, "this payment was made, but its receipt was not stored")
    if isinstance(error, leaselock.Timeout):
        return refuse(409, "a payment of this user is still under way", retry=True)
    unknown = (leaselock.Lost, leaselock.Unconfirmed, leaselock.Unavailable)
    if isinstance(error, (*unknown, httpx.HTTPError)):
        # The charge may have happened. A retry with the same key finds out.
        return refuse(503, "please try again with the same key", retry=True)
    raise error  # A configuration error, such as missing credentials.

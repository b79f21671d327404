"""Runs python/examples/payment_service.py in several processes that share a journal, and sends payments to them.

When executed as a script, this file runs one of those processes.
"""

import contextlib
import functools
import http.client
import json
import os
import socket
import subprocess
import sys
import time
from dataclasses import dataclass
from datetime import timedelta

import httpx
import uvicorn

import leaselock
from checks import ROOT

#: How far a test advances the clock between prunes.
PERIOD = timedelta(days=20)
#: The example's `RETENTION`, which is longer than one period and shorter than two.
RETENTION = timedelta(days=30)
OLDER_THAN = "10d"
PROCESSES = 2
#: Timeout in seconds, meant only to end a hung run.
PATIENCE = 600


# --- for the tests -----------------------------------------------------------


@dataclass(frozen=True)
class Payment:
    user: str
    order: str

    @property
    def key(self):
        return f"payments/user-{self.user}/key-{self.order}"

    @property
    def lock(self):
        return f"users/{self.user}"


@contextlib.contextmanager
def service(environment, journal):
    """Starts the service's processes, and yields their ports.

    Each period gets new processes. A process that lived through a clock skip would see the store's clock jump, and
    leaselock would rightly distrust that clock for an hour.
    """
    with contextlib.ExitStack() as stack:
        ports = []
        for _ in range(PROCESSES):
            with socket.create_server(("127.0.0.1", 0)) as listener:
                command = [sys.executable, __file__, str(listener.fileno()), journal]
                process = subprocess.Popen(command, env=environment, pass_fds=[listener.fileno()])
                ports.append(listener.getsockname()[1])
            stack.enter_context(process)
            stack.callback(process.terminate)
        yield ports


def pay(payment, port):
    """Sends a payment, retrying for as long as the service responds with `Retry-After`. Returns the charge id."""
    body = json.dumps({"user": payment.user, "amount": "9.99"})
    headers = {"Content-Type": "application/json", "Idempotency-Key": payment.order}
    end = time.monotonic() + PATIENCE
    while time.monotonic() < end:
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=PATIENCE)) as connection:
            connection.request("POST", "/payments", body, headers)
            response = connection.getresponse()
            text = response.read()
        if response.status == 200:
            return json.loads(text)["charge"]
        assert response.getheader("Retry-After"), f"{payment.key}: {response.status} {text}"
    raise AssertionError(f"{payment.key} got no receipt")


# --- one process of the service ----------------------------------------------


class RecordingStore:
    """Wraps the example's store, and logs the token of every hold while the lock is still held."""

    def __init__(self, store, note):
        self.store = store
        self.note = note

    @contextlib.asynccontextmanager
    async def lock(self, name, **options):
        async with self.store.lock(name, **options) as guard:
            self.note(event="hold", name=name, token=guard.token)
            yield guard

    def once(self, pattern, **options):
        def decorate(work):
            @functools.wraps(work)
            async def recorded(guard, *arguments, **named):
                self.note(event="hold", name=guard.key, token=guard.token)
                return await work(guard, *arguments, **named)

            return self.store.once(pattern, **options)(recorded)

        return decorate


def serve(listener, journal):
    # Each line is a single atomic append, so the journal has all processes' events in the order they happened.
    descriptor = os.open(journal, os.O_WRONLY | os.O_APPEND | os.O_CREAT)

    def note(**event):
        os.write(descriptor, json.dumps(event).encode() + b"\n")

    def provider(request):
        note(event="charge", name=request.headers["Idempotency-Key"], at=time.time())
        return httpx.Response(200, json={"charge": os.urandom(8).hex(), "amount": "9.99"})

    real_open = leaselock.open
    leaselock.open = lambda url: RecordingStore(real_open(url), note)
    sys.path.insert(0, str(ROOT / "python/examples"))
    import payment_service

    assert payment_service.RETENTION == RETENTION, "the periods of this run do not fit the example's retention"
    payment_service.provider = httpx.AsyncClient(base_url="http://provider", transport=httpx.MockTransport(provider))
    uvicorn.run(payment_service.app, fd=listener, log_level="warning")


if __name__ == "__main__":
    serve(int(sys.argv[1]), sys.argv[2])

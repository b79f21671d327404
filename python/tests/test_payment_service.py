"""examples/payment_service.py in real uvicorn processes on MinIO, beside a provider that honours idempotency keys."""

import collections
import http.server
import json
import os
import signal
import socket
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import httpx
import pytest

import leaselock
from conftest import PATIENCE, SHORT_TTL, url_on


class Provider(http.server.ThreadingHTTPServer):
    """Charges once for each idempotency key."""

    def __init__(self):
        super().__init__(("127.0.0.1", 0), ProviderRequest)
        self.mutex = threading.Lock()
        self.receipts = {}
        #: By user, so that a second charge shows even if it came with another key.
        self.charges = collections.Counter()
        self.requests = collections.Counter()
        #: Runs once, at the worst moment: after a charge, and before the service hears of it. It may return a status.
        self.accident = None


class ProviderRequest(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        provider, key = self.server, self.headers["Idempotency-Key"]
        payment = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        with provider.mutex:
            provider.requests[payment["user"]] += 1
            if key not in provider.receipts:
                provider.charges[payment["user"]] += 1
                provider.receipts[key] = {"charge": f"ch_{len(provider.receipts)}", "amount": payment["amount"]}
            accident, provider.accident = provider.accident, None
        status = accident and accident(key)

        body = json.dumps(provider.receipts[key]).encode()
        try:
            self.send_response_only(status or 200)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)
        except ConnectionError:
            pass  # The service was killed, or has cancelled its request.


class Service:
    """One process of the service."""

    def __init__(self, environment):
        with socket.create_server(("127.0.0.1", 0)) as listener:
            self.url = f"http://127.0.0.1:{listener.getsockname()[1]}/payments"
            examples = Path(__file__).parents[1] / "examples"
            uvicorn = [sys.executable, "-m", "uvicorn", "--app-dir", examples, "--log-level", "warning"]
            self.process = subprocess.Popen(
                [*uvicorn, "--fd", str(listener.fileno()), "payment_service:app"],
                env={**os.environ, **environment},
                pass_fds=[listener.fileno()],
            )

    def post(self, user, amount="9.99", headers=(("Idempotency-Key", "order 7/a"),)):
        payment = {"user": user, "amount": amount}
        return httpx.post(self.url, json=payment, headers=headers, timeout=2 * PATIENCE, verify=False, trust_env=False)

    def pay(self, user):
        """Tries again for as long as the service asks for that, and returns the receipt."""
        end = time.monotonic() + 2 * PATIENCE
        while "Retry-After" in (answer := self.post(user)).headers and time.monotonic() < end:
            pass
        return answer.raise_for_status().json()


@pytest.fixture
def provider():
    with Provider() as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield server
        server.shutdown()


@pytest.fixture
def minio(tmp_path):
    url = url_on("minio", tmp_path)
    leaselock.open(url).once("first").run(int)  # Otherwise each process would check the new prefix itself.
    return url


@pytest.fixture
def start(minio, provider):
    started = []

    def start(count, ttl):
        environment = {
            "LEASELOCK_STORE": minio,
            "PROVIDER_URL": f"http://127.0.0.1:{provider.server_port}",
            "LEASE_TTL": str(ttl),
            "no_proxy": "127.0.0.1",
        }
        started.extend(Service(environment) for _ in range(count))
        return started

    yield start
    for service in started:
        service.process.kill()
        service.process.wait()


def test_duplicates_reach_the_provider_once_and_get_one_receipt(start, provider):
    services = start(2, ttl=10 * PATIENCE)
    users = [f"user {number}@example.com/ü" for number in range(10)]
    with ThreadPoolExecutor(8) as clients:
        asked = {user: [clients.submit(service.pay, user) for service in services * 2] for user in users}

    for duplicates in asked.values():
        assert len({duplicate.result()["charge"] for duplicate in duplicates}) == 1
    assert provider.requests == provider.charges == dict.fromkeys(users, 1)

    assert services[0].post(users[0], amount="999").status_code == 422
    assert services[0].post("without a key", headers=()).status_code == 422
    assert provider.requests == dict.fromkeys(users, 1)


def test_kills_and_lost_leases_after_the_charge_do_not_charge_again(start, provider, minio):
    survivor, victim = start(2, ttl=SHORT_TTL)
    store = leaselock.open(minio)
    receipts = {}

    # An operator takes the lease away as if the process were dead, and another run begins, which then hangs.
    def take_over(key):
        store.once(key).break_lease(force=True, now=True)
        rivals.append(store.once(key, ttl=SHORT_TTL, max_hold=SHORT_TTL).start())

    rivals = []
    provider.accident = take_over
    receipts["broken"] = victim.pay("broken")

    provider.accident = lambda key: 409  # The provider says that the charge is still under way.
    receipts["under way"] = victim.pay("under way")

    # The process freezes until its lease has expired and another one has made the payment.
    is_frozen = threading.Event()

    def freeze(key):
        victim.process.send_signal(signal.SIGSTOP)
        is_frozen.set()

    provider.accident = freeze
    with ThreadPoolExecutor(1) as client:
        late = client.submit(victim.pay, "frozen")
        try:
            assert is_frozen.wait(PATIENCE)
            receipts["frozen"] = survivor.pay("frozen")
        finally:
            victim.process.send_signal(signal.SIGCONT)
        assert late.result() == receipts["frozen"]

    provider.accident = lambda key: victim.process.kill()
    with pytest.raises(httpx.TransportError):
        victim.pay("killed")
    receipts["killed"] = survivor.pay("killed")

    assert provider.charges == dict.fromkeys(receipts, 1)
    for user, receipt in receipts.items():
        assert provider.requests[user] >= 2, "the accident has repeated the work, so only the key saved it"
        assert survivor.pay(user) == receipt

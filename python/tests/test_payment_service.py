"""Runs examples/payment_service.py under real uvicorn on MinIO, with a provider that honours idempotency keys."""

import collections
import contextlib
import http.server
import json
import os
import random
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
from conftest import PATIENCE, SHORT_TTL, eventually, url_on
from slow_link import slow_link

EXAMPLES = Path(__file__).parents[1] / "examples"


class Provider(http.server.ThreadingHTTPServer):
    """A fake payment provider that charges once per idempotency key."""

    def __init__(self):
        super().__init__(("127.0.0.1", 0), ProviderRequest)
        self.mutex = threading.Lock()
        self.receipts = {}
        #: Whether to reject a key that's reused with a different body. If false, the first receipt is returned.
        self.compares_bodies = True
        self.bodies = {}
        #: Counted per user, so that a second charge shows up even if it used another key.
        self.charges = collections.Counter()
        self.requests = collections.Counter()
        #: A one-shot callback that runs at the worst moment: after a charge, but before the service gets the response.
        #: It may return an HTTP status to respond with.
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
            is_same_body = provider.bodies.setdefault(key, payment) == payment
            accident, provider.accident = provider.accident, None
        status = accident and accident()
        if provider.compares_bodies and not is_same_body:
            status = 400

        body = json.dumps(provider.receipts[key]).encode()
        try:
            self.send_response_only(status or 200)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)
        except ConnectionError:
            pass  # The service was killed, or cancelled its request.


class Network:
    """The link from the services to MinIO. During an outage, it drops any connection that tries to send."""

    def __init__(self):
        self.outage_ends_at = 0

    def start_outage(self):
        """Cuts the services off for longer than their leases last, including the takeover margins."""
        self.outage_ends_at = time.monotonic() + SHORT_TTL + 5

    def carry(self, data):
        if time.monotonic() < self.outage_ends_at:
            raise ConnectionError("the network is down")


class Service:
    """One process of the service."""

    def __init__(self, environment, folder):
        with socket.create_server(("127.0.0.1", 0)) as listener:
            self.url = f"http://127.0.0.1:{listener.getsockname()[1]}/payments"
            uvicorn = [sys.executable, "-m", "uvicorn", "--app-dir", folder, "--log-level", "warning"]
            self.process = subprocess.Popen(
                [*uvicorn, "--fd", str(listener.fileno()), "payment_service:app"],
                env={**os.environ, **environment},
                pass_fds=[listener.fileno()],
            )

    def post(self, user, amount="9.99", headers=(("Idempotency-Key", "order 7/a"),)):
        payment = {"user": user, "amount": amount}
        return httpx.post(self.url, json=payment, headers=headers, timeout=2 * PATIENCE, verify=False, trust_env=False)

    def pay(self, user):
        """Pays, retrying for as long as the service sends `Retry-After`, and returns the receipt."""
        end = time.monotonic() + 2 * PATIENCE
        while "Retry-After" in (response := self.post(user)).headers and time.monotonic() < end:
            pass
        return response.raise_for_status().json()


def key_of(user):
    """Returns the `once` key for the payment that `Service.pay` makes."""
    return f"payments/user-{user}/key-{leaselock.escape('order 7/a')}"


@pytest.fixture
def provider():
    with Provider() as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield server
        server.shutdown()


@pytest.fixture
def minio(tmp_path):
    url = url_on("minio", tmp_path)
    leaselock.open(url).once("first").run(int)  # Runs the store check now, so that each process doesn't have to.
    return url


@pytest.fixture
def network(minio):
    network = Network()
    with slow_link(minio, network.carry) as url:
        network.url = url
        yield network


@pytest.fixture
def start(network, provider):
    started = []

    def start(count, ttl, folder=EXAMPLES):
        environment = {
            "LEASELOCK_STORE": network.url,
            "PROVIDER_URL": f"http://127.0.0.1:{provider.server_port}",
            "LEASE_TTL": str(ttl),
            "no_proxy": "127.0.0.1",
        }
        started.extend(Service(environment, folder) for _ in range(count))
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
    assert max(map(len, provider.receipts)) <= 40, "some providers refuse longer keys"

    assert services[0].post(users[0], amount="999").status_code == 422
    assert services[0].post("with half a cent", amount="9.995").status_code == 422
    assert services[0].post("without a key", headers=()).status_code == 422
    for missing in ["undefined", "null", "[object Object]"]:
        assert services[0].post("with a bad key", headers={"Idempotency-Key": missing}).status_code == 400
        assert services[0].post(missing).status_code == 400
    assert provider.requests == dict.fromkeys(users, 1)


def test_kills_and_lost_leases_after_the_charge_do_not_charge_again(start, provider, minio):
    survivor, victim = start(2, ttl=SHORT_TTL)
    store = leaselock.open(minio)
    receipts = {}

    # An operator breaks the lease as if the process were dead. Another run then starts, and hangs.
    def take_over():
        key = key_of("broken")
        store.once(key).break_lease(force=True, now=True)
        rivals.append(store.once(key, ttl=SHORT_TTL, max_hold=SHORT_TTL).start())

    rivals = []
    provider.accident = take_over
    receipts["broken"] = victim.pay("broken")

    provider.accident = lambda: 409  # The provider reports that the charge is still in progress.
    receipts["under way"] = victim.pay("under way")

    # The process freezes until its lease has expired and another process has made the payment.
    is_frozen = threading.Event()

    def freeze():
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

    provider.accident = lambda: victim.process.kill()
    with pytest.raises(httpx.TransportError):
        victim.pay("killed")
    receipts["killed"] = survivor.pay("killed")

    assert provider.charges == dict.fromkeys(receipts, 1)
    assert provider.requests["broken"] == 1, "the success was recorded once the other run had expired"
    for user in "under way", "frozen", "killed":
        assert provider.requests[user] >= 2, "the accident has repeated the work, so only the key saved it"
    for user, receipt in receipts.items():
        assert survivor.pay(user) == receipt


def test_only_a_declined_payment_is_reported_as_refused(start, provider):
    [service] = start(1, ttl=30)

    def status_after(status):
        provider.accident = lambda: status
        return service.post(f"user-{status}").status_code

    # An earlier attempt may have paid, and these statuses don't rule that out.
    for status in 400, 401, 403, 404, 408, 429, 500:
        assert status_after(status) == 503
    assert status_after(402) == 402


def test_retries_get_their_receipts_after_a_deployment_adds_a_field(start, provider, tmp_path):
    source = (EXAMPLES / "payment_service.py").read_text()
    wider = source.replace("class Payment(BaseModel):\n", 'class Payment(BaseModel):\n    note: str = ""\n')
    assert wider != source
    (tmp_path / "payment_service.py").write_text(wider)
    start(1, ttl=30)
    old, new = start(1, ttl=30, folder=tmp_path)

    receipt = old.pay("recorded")
    provider.accident = lambda: 500
    assert old.post("unrecorded").status_code == 503

    assert new.pay("recorded") == receipt
    assert new.post("recorded", amount="999").status_code == 422
    assert new.pay("unrecorded") == {"charge": "ch_1", "amount": "9.99"}
    assert provider.charges == {"recorded": 1, "unrecorded": 1}


def test_another_amount_does_not_get_the_receipt_of_an_unrecorded_charge(start, provider):
    [service] = start(1, ttl=30)
    provider.compares_bodies = False
    provider.accident = lambda: 500
    assert service.post("ana").status_code == 503

    assert service.post("ana", amount="999").status_code == 422
    assert service.pay("ana") == {"charge": "ch_0", "amount": "9.99"}


def test_outage_and_deployment_after_the_charge_do_not_repeat_it(start, provider, network):
    [old] = start(1, ttl=SHORT_TTL)

    def cut_off_and_deploy():
        network.start_outage()
        old.process.terminate()

    provider.accident = cut_off_and_deploy
    # The user's lock is lost in the outage, so the response may be "try again". The receipt is still recorded.
    assert old.post("ana").status_code in (200, 503)
    old.process.wait(PATIENCE)

    _, new = start(1, ttl=SHORT_TTL)
    assert new.pay("ana") == {"charge": "ch_0", "amount": "9.99"}
    assert provider.requests == {"ana": 1}


def test_no_payment_is_skipped_or_repeated_without_cause(start, provider, network, minio):
    """Clients send each payment twice, during repeated deployments and store outages."""
    rounds = 6
    running = start(2, ttl=SHORT_TTL)
    receipts = collections.defaultdict(set)
    is_over = threading.Event()

    def pay(user):
        end = time.monotonic() + 3 * PATIENCE
        while time.monotonic() < end:
            with contextlib.suppress(httpx.TransportError):  # The chosen process has just been replaced.
                return receipts[user].add(random.choice(running[-2:]).pay(user)["charge"])
        pytest.fail(f"{user} could not pay")

    def client(name):
        with ThreadPoolExecutor(2) as duplicates:
            number = 0
            while not is_over.is_set():
                number += 1
                list(duplicates.map(pay, [f"{name}-{number}"] * 2))

    def during_next_charge(accident):
        provider.accident = accident
        eventually("a charge", lambda: provider.accident is None)

    with ThreadPoolExecutor(3) as clients:
        paying = [clients.submit(client, name) for name in "abc"]
        try:
            for _ in range(rounds):
                during_next_charge(network.start_outage)
                # The first deployment starts in the middle of the outage, and the second after it.
                for _ in range(2):
                    oldest = running[-2].process
                    start(1, ttl=SHORT_TTL)
                    oldest.terminate()
                    oldest.wait(2 * PATIENCE)
                    during_next_charge(lambda: None)
        finally:
            is_over.set()
        for each in paying:
            each.result()

    assert provider.charges == dict.fromkeys(receipts, 1)
    store = leaselock.open(minio)
    for user, charges in receipts.items():
        record = store.once(key_of(user)).inspect()
        assert charges == {record["done"]["result"]["charge"]}
        # Each repeated request must be explained by an earlier run that was interrupted or taken over.
        causes = [run for run in record["history"] if run["ended"] in ("interrupted", "expired")]
        assert provider.requests[user] <= 1 + len(causes), record


def test_model_without_an_encoder_is_refused_before_the_payment(store):
    import pydantic

    class Receipt(pydantic.BaseModel):
        id: int

    with pytest.raises(TypeError, match="pass encode and decode"):

        @store.once("pay/{order}")
        async def pay(order: int) -> Receipt: ...

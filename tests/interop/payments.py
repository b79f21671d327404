#!/usr/bin/env python3
"""Prunes the store of python/examples/payment_service.py while that service takes payments.

The run has five periods, each 20 days after the one before by a shifted clock, which the service, `prune`
and the store all share. The example remembers a receipt for 30 days. So in each period, `leaselock prune`
must delete the idle locks of the last period and the receipts of the one before, but keep the receipts of
the last. Meanwhile clients make new payments and repeat earlier ones, so they race with the deletions.

The provider here charges for every request, unlike a real one, so that no repetition stays hidden. The run
fails if a charge is repeated within its retention, if a fencing token does not rise, or if anything but
the recent records remains. It also fails if the cases that could show such a fault did not occur.

`./test payments` runs this with a Python that has leaselock, FastAPI, httpx and uvicorn.
"""

import argparse
import collections
import contextlib
import functools
import http.client
import json
import os
import random
import shlex
import socket
import subprocess
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path

from shifted_clock import ShiftedClock

ROOT = Path(__file__).resolve().parents[2]
STORES = ["directory", "ministack", "azurite"]
PERIODS = 5
PERIOD = timedelta(days=20)
#: The example's `RETENTION`. It lies between one period and two.
RETENTION = timedelta(days=30)
OLDER_THAN = "10d"
PROCESSES = 2
CLIENTS = 8
#: Seconds. It only ends a run that hangs.
PATIENCE = 600


# --- one process of the service ----------------------------------------------


class RecordingStore:
    """Stands between the example and its store, and notes the token of every hold while it lasts."""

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
    import httpx
    import uvicorn

    import leaselock

    # Each line is one appending write, so the journal has the events of all processes in their real order.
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


# --- the clients, and the operator who prunes ----------------------------------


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
    """Starts the processes of the service, and yields their ports.

    Each period has new processes. To one that lived through a skip, the store's clock would seem to
    jump, and leaselock would rightly stop trusting that clock for an hour.
    """
    with contextlib.ExitStack() as stack:
        ports = []
        for _ in range(PROCESSES):
            with socket.create_server(("127.0.0.1", 0)) as listener:
                command = [sys.executable, __file__, "serve", str(listener.fileno()), journal]
                process = subprocess.Popen(command, env=environment, pass_fds=[listener.fileno()])
                ports.append(listener.getsockname()[1])
            stack.enter_context(process)
            stack.callback(process.terminate)
        yield ports


def pay(payment, port):
    """Repeats the request for as long as the service asks for that, and returns the id of the charge."""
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


class Run:
    """The payments on one store, and what they should have left behind."""

    def __init__(self, leaselock, environment, journal, payments):
        self.leaselock = leaselock
        self.environment = environment
        self.journal = journal
        self.payments = payments
        self.random = random.Random(0)
        self.mutex = threading.Lock()
        self.counts = collections.Counter()
        #: For each payment, the period of its last charge and that charge's id.
        self.charges = {}
        #: For each user's lock, the last period in which it was held.
        self.last_held = {}

    def command(self, *arguments):
        command = [self.leaselock, "--quiet", *arguments]
        options = {"env": self.environment, "stdout": subprocess.PIPE, "text": True, "timeout": 2 * PATIENCE}
        return subprocess.run(command, check=True, **options).stdout

    def requests_of(self, period):
        """This period's new payments, mixed with repeats of some of them and of earlier ones."""
        users = max(1, self.payments // 4)
        numbers = range(period, self.payments, PERIODS)
        new = [Payment(f"u{self.random.randrange(users)}", f"order-{number}") for number in numbers]
        recent = [payment for payment, (charged, _) in self.charges.items() if charged == period - 1]
        expired = [payment for payment, (charged, _) in self.charges.items() if charged < period - 1]

        requests = list(new)
        for earlier in new, recent, expired:
            requests += self.random.sample(earlier, min(len(earlier), len(new) // 10 + 1))
        self.random.shuffle(requests)
        return requests

    def send(self, payment, port, period):
        """Sends one request, and compares its receipt with those that the client has got before."""
        charge = pay(payment, port)
        with self.mutex:
            self.counts["requests"] += 1
            self.last_held[payment.lock] = period
            charged, earlier = self.charges.get(payment, (None, None))
            if charged is not None and (period - charged) * PERIOD < RETENTION:
                assert charge == earlier, f"{payment.key} got a second receipt within its retention"
                self.counts["repeats"] += 1
                self.counts["repeats after a prune"] += charged < period
            else:
                assert charge != earlier, f"{payment.key} got its old receipt after the retention"
                self.charges[payment] = (period, charge)

    def prune(self):
        before = self.counts["requests"]
        report = json.loads(self.command("prune", "--older-than", OLDER_THAN, "--json"))
        with self.mutex:
            self.counts["requests while pruning"] += self.counts["requests"] - before
            self.counts["deleted"] += report["deleted"].get("lock", 0) + report["deleted"].get("once", 0)

    def run_period(self, period):
        requests = self.requests_of(period)
        # The last part waits for the end of the prune, so that it certainly meets deleted records.
        split = len(requests) * 4 // 5
        with service(self.environment, self.journal) as ports, ThreadPoolExecutor(CLIENTS) as clients:

            def start(payments):
                return [clients.submit(self.send, payment, self.random.choice(ports), period) for payment in payments]

            try:
                sent = start(requests[:split])
                sent[0].result()  # The service is up.
                self.prune()
                for request in sent + start(requests[split:]):
                    request.result()
            finally:
                clients.shutdown(cancel_futures=True)

    def check_journal(self):
        tokens, charged_at = {}, {}
        for event in map(json.loads, self.journal.read_text().splitlines()):
            name = event["name"]
            if event["event"] == "charge":
                self.counts["charges"] += 1
                if name in charged_at:
                    apart = timedelta(seconds=event["at"] - charged_at[name])
                    assert apart >= RETENTION, f"{name} was charged again after {apart}"
                charged_at[name] = event["at"]
                continue

            self.counts["tokens"] += 1
            if name in tokens:
                assert event["token"] > tokens[name], f"{name}: token {event['token']} came after {tokens[name]}"
                # A record counts up in small steps. Only a new one starts from the time, in microseconds.
                if timedelta(microseconds=event["token"] - tokens[name]) > PERIOD / 2:
                    self.counts["keys reused" if name.startswith("payments/") else "locks reused"] += 1
            tokens[name] = event["token"]
        assert len(charged_at) == self.payments, f"only {len(charged_at)} payments were charged"

    def check_records(self):
        last = PERIODS - 1
        locks = {lock for lock, period in self.last_held.items() if period == last}
        keys = {payment.key for payment, (period, _) in self.charges.items() if (last - period) * PERIOD < RETENTION}
        for kind, recent, options in ("locks", locks, []), ("keys", keys, ["--once"]):
            listed = {json.loads(line)["name"] for line in self.command("ls", "--json", *options).splitlines()}
            assert not listed - recent, f"old {kind} remain: {sorted(listed - recent)[:10]}"
            assert not recent - listed, f"recent {kind} are gone: {sorted(recent - listed)[:10]}"
            self.counts[f"{kind} left"] = len(listed)

    def check_cases(self):
        for case in "requests while pruning", "repeats after a prune", "deleted", "keys reused", "locks reused":
            assert self.counts[case] > 0, f"the run proves nothing, because it had no {case}"

    def summary(self):
        counts = self.counts
        return (
            f"{self.payments} payments in {counts['requests']} requests, "
            f"{counts['requests while pruning']} of them while prune ran\n"
            f"  {counts['repeats']} repeats within the retention got their first receipt; "
            f"{counts['charges'] - self.payments} later ones were charged again\n"
            f"  {counts['tokens']} tokens, none fell; {counts['locks reused']} locks and "
            f"{counts['keys reused']} keys were used again after their deletion\n"
            f"  {counts['deleted']} records deleted; exactly the recent ones remain: "
            f"{counts['locks left']} locks and {counts['keys left']} keys"
        )


@contextlib.contextmanager
def store_url(store, folder, clock):
    """Yields the URL of an empty store. An emulator is our own, because it has to follow the shifted clock."""
    if store == "directory":
        (folder / "store").mkdir()
        yield f"file://{folder}/store"
        return

    environment = {**os.environ, "LEASELOCK_LOCALSTACK_DIR": str(folder / "emulator")}
    try:
        shifted = {**environment, **clock.environment}
        subprocess.run([ROOT / "localstack/up.sh", store], env=shifted, check=True, stdout=subprocess.DEVNULL)
        exported = subprocess.check_output([ROOT / "localstack/env.sh"], env=environment, text=True)
        yield shlex.split(exported)[1].partition("=")[2]
    finally:
        subprocess.run([ROOT / "localstack/down.sh"], env=environment, check=True, stdout=subprocess.DEVNULL)


def run_on(store, leaselock, payments, folder):
    began = time.monotonic()
    clock = ShiftedClock(folder / "clock")
    with store_url(store, folder, clock) as url:
        environment = {
            **clock.environment,
            "PYTHONPATH": os.environ.get("PYTHONPATH", ""),
            "XDG_RUNTIME_DIR": str(folder),
            "LEASELOCK_CONFIG": "",
            "LEASELOCK_STORE": url,
            "PROVIDER_URL": "http://provider",
            # A lease that a stall has ended could repeat a charge without any fault of `prune`.
            "LEASE_TTL": str(PATIENCE),
        }
        run = Run(leaselock, environment, folder / "journal", payments)
        for period in range(PERIODS):
            clock.skip(PERIOD)
            run.run_period(period)
        run.check_journal()
        run.check_records()
        run.check_cases()
    print(f"{store}, {time.monotonic() - began:.0f} s: {run.summary()}", flush=True)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("leaselock", type=Path, help="the built leaselock command")
    parser.add_argument("--payments", type=int, default=1_000, help="how many on each store; at least 200")
    parser.add_argument("--stores", nargs="+", choices=STORES, default=STORES)
    arguments = parser.parse_args()
    for store in arguments.stores:
        with tempfile.TemporaryDirectory() as folder:
            run_on(store, arguments.leaselock.resolve(), arguments.payments, Path(folder))


if __name__ == "__main__":
    if sys.argv[1:2] == ["serve"]:
        serve(int(sys.argv[2]), sys.argv[3])
    else:
        main()

"""Prunes the store of python/examples/payment_service.py while the service is taking payments.

The test runs five periods, 20 days apart on a shifted clock shared by the service, `prune` and the store. The example
keeps receipts for 30 days. So in each period, `leaselock prune` must:

- delete the previous period's idle locks,
- delete the receipts from two periods ago, and
- keep the previous period's receipts.

Meanwhile, clients send new payments and repeat earlier ones, racing with the deletions.

Unlike a real payment provider, ours charges for every request, so no duplicate goes unnoticed. The test fails if a
charge is repeated within its retention, if a fencing token doesn't increase, or if any records other than the recent
ones remain. It also fails if the situations that could expose these bugs never occurred.

`./test payments` runs this in a Python environment with leaselock, FastAPI, httpx and uvicorn.
"""

import collections
import contextlib
import http.client
import json
import os
import random
import re
import shlex
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from email.utils import parsedate_to_datetime

import pytest

from checks import LEASELOCK, ROOT, wait_for
from payment_processes import OLDER_THAN, PATIENCE, PERIOD, RETENTION, Payment, pay, service
from shifted_clock import ShiftedClock

#: Payments per store. With fewer than 200, some of the cases in `check_cases` wouldn't occur.
PAYMENTS = 1_000
PERIODS = 5
CLIENTS = 8


class Run:
    """Sends the payments for one store, and tracks the state they should leave behind."""

    def __init__(self, environment, journal):
        self.environment = environment
        self.journal = journal
        self.random = random.Random(0)
        self.mutex = threading.Lock()
        self.counts = collections.Counter()
        #: Maps each payment to the period and id of its latest charge.
        self.charges = {}
        #: Maps each user's lock to the last period in which it was held.
        self.last_held = {}

    def command(self, *arguments):
        command = [LEASELOCK, "--quiet", *arguments]
        options = {"env": self.environment, "stdout": subprocess.PIPE, "text": True, "timeout": 2 * PATIENCE}
        return subprocess.run(command, check=True, **options).stdout

    def requests_of(self, period):
        """Returns this period's new payments, shuffled together with repeats of some new and some earlier ones."""
        users = max(1, PAYMENTS // 4)
        numbers = range(period, PAYMENTS, PERIODS)
        new = [Payment(f"u{self.random.randrange(users)}", f"order-{number}") for number in numbers]
        recent = [payment for payment, (charged, _) in self.charges.items() if charged == period - 1]
        expired = [payment for payment, (charged, _) in self.charges.items() if charged < period - 1]

        requests = list(new)
        for earlier in new, recent, expired:
            requests += self.random.sample(earlier, min(len(earlier), len(new) // 10 + 1))
        self.random.shuffle(requests)
        return requests

    def send(self, payment, port, period):
        """Sends one request, and checks its receipt against those received earlier."""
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
        # Hold back the last fifth until the prune has finished, so that those requests are sure to hit deleted records.
        split = len(requests) * 4 // 5
        with service(self.environment, self.journal) as ports, ThreadPoolExecutor(CLIENTS) as clients:

            def start(payments):
                return [clients.submit(self.send, payment, self.random.choice(ports), period) for payment in payments]

            try:
                sent = start(requests[:split])
                sent[0].result()  # Wait for the service to come up.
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
                # Tokens grow in small steps within a record. Only a new record starts from the time in microseconds, so
                # a large jump means that the record was recreated.
                if timedelta(microseconds=event["token"] - tokens[name]) > PERIOD / 2:
                    self.counts["keys reused" if name.startswith("payments/") else "locks reused"] += 1
            tokens[name] = event["token"]
        assert len(charged_at) == PAYMENTS, f"only {len(charged_at)} payments were charged"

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
            f"{PAYMENTS} payments in {counts['requests']} requests, "
            f"{counts['requests while pruning']} of them while prune ran\n"
            f"  {counts['repeats']} repeats within the retention got their first receipt; "
            f"{counts['charges'] - PAYMENTS} later ones were charged again\n"
            f"  {counts['tokens']} tokens, none fell; {counts['locks reused']} locks and "
            f"{counts['keys reused']} keys were used again after their deletion\n"
            f"  {counts['deleted']} records deleted; exactly the recent ones remain: "
            f"{counts['locks left']} locks and {counts['keys left']} keys"
        )


@contextlib.contextmanager
def store_url(store, folder, clock):
    """Yields the URL of an empty store. Emulators are started just for this test, so they can use the shifted clock."""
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


def await_date(url, earliest):
    """Waits until the emulator's `Date` response header is later than `earliest`.

    Servers cache that header for up to a second, so just after a skip it would be weeks old. The service would then
    distrust the store's clock, and never let a retention expire.
    """
    address = re.search(r"endpoint=http://([^/&]+)", url)[1]

    def has_caught_up():
        with contextlib.closing(http.client.HTTPConnection(address, timeout=PATIENCE)) as connection:
            connection.request("GET", "/")
            return parsedate_to_datetime(connection.getresponse().headers["Date"]) > earliest

    wait_for("the new date of the store", has_caught_up)


@pytest.mark.parametrize("store", ["directory", "ministack", "azurite"])
def test_pruning_beside_payments(store, tmp_path):
    clock = ShiftedClock(tmp_path / "clock")
    with store_url(store, tmp_path, clock) as url:
        environment = {
            **clock.environment,
            "PYTHONPATH": os.environ.get("PYTHONPATH", ""),
            "XDG_RUNTIME_DIR": str(tmp_path),
            "LEASELOCK_CONFIG": "",
            "LEASELOCK_STORE": url,
            "PROVIDER_URL": "http://provider",
            # Use a long TTL. If a stall ended a lease, a charge could be repeated through no fault of `prune`.
            "LEASE_TTL": str(PATIENCE),
        }
        run = Run(environment, tmp_path / "journal")
        for period in range(PERIODS):
            clock.skip(PERIOD)
            if store != "directory":
                await_date(url, datetime.now(UTC) + period * PERIOD + PERIOD / 2)
            run.run_period(period)
        run.check_journal()
        run.check_records()
        run.check_cases()
    print(run.summary())

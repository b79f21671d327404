"""Does each role's work with only the shipped permissions, under the profile of each cloud.

Each role reaches the emulator through a `fault-proxy` of its own, which enforces the role's policy from
docs/policies/ and notes every request. The run fails if a request is denied. The one exception is the
record that `leaselock doctor` asks for in order to learn whether that is denied. For Amazon, the evaluator
@cloud-copilot/iam-simulate then judges the same requests, and must agree about each.

The work ends with python/examples/payment_service.py, whose records are then pruned. To make them old, we
move the clocks of the programs and of the proxies, which date the answers. The emulators stay behind, so
whatever is written afterwards looks old at once. Only one request at a time is therefore sent from then on.

`./test permissions` runs this with the emulators, Node.js, and a Python that has leaselock and FastAPI.
"""

import contextlib
import json
import os
import re
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import leaselock
import payment_processes as payments
from checks import LEASELOCK, PATIENCE, ROOT, wait_for
from shifted_clock import ShiftedClock

POLICIES = ROOT / "docs/policies"
EMULATORS = {"s3": "MINISTACK", "azure": "AZURITE", "gcs": "GCS"}
ROLES = ["holder", "observer", "operator", "pruner"]
#: The folders of the holder's names. The payment example uses the last two.
APPLICATIONS = ["app", "payments", "users"]
#: The operations that each role's work must have sent, or their permissions would be untested.
EXPECTED = {
    "holder": {"Read", "Miss", "Create", "Update", "Delete", "List"},
    "observer": {"Read", "Miss", "List"},
    "operator": {"Read", "Miss", "Create", "Update", "Delete", "List"},
    "pruner": {"Read", "Miss", "Create", "Update", "Delete", "DeleteIf", "List"},
}

#: Dies as five readers of each lock. The fifth holds it under a ticket, which is left for the operator or the pruner.
CRASH = """
import leaselock, os
stores = [leaselock.open(os.environ["LEASELOCK_STORE"]) for _ in range(5)]
guards = [store.read_lock(name).acquire() for name in ("app/broken", "app/crashed") for store in stores]
os._exit(0)
"""


class Role:
    """One identity: its proxy, and the commands that it runs."""

    def __init__(self, name, cloud, prefix, environment):
        self.name = name
        emulator = os.environ[f"LEASELOCK_TEST_{EMULATORS[cloud]}"]
        upstream = re.search(r"127\.0\.0\.1:\d+", emulator)[0]
        command = [LEASELOCK.with_name("fault-proxy"), "--upstream", upstream, "--profile", cloud, "--role", name]
        command += ["--prefix", prefix, *(f"--application={application}" for application in APPLICATIONS)]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.DEVNULL}
        self.proxy = subprocess.Popen(command, env=environment, text=True, **pipes)
        address = self.proxy.stdout.readline().split()[-1]
        self.url = emulator.replace(upstream, address).replace("?", f"/{prefix}?", 1)
        self.environment = {**environment, "LEASELOCK_STORE": self.url}

    def run(self, *arguments):
        command = [LEASELOCK, "--quiet", *arguments]
        options = {"env": self.environment, "capture_output": True, "text": True, "timeout": PATIENCE}
        done = subprocess.run(command, check=False, **options)
        assert done.returncode == 0, f"{self.name}: {arguments} gave {done.returncode}: {done.stdout}{done.stderr}"
        return done.stdout

    def show(self, name):
        return json.loads(self.run("show", "--json", name))

    def await_count(self, name, field, count):
        wait_for(f"{count} {field} of {name}", lambda: len(self.show(name)[field]) == count)

    @contextlib.contextmanager
    def asking_for(self, *arguments):
        """Starts `leaselock run`. It holds its lock until the end of the block, or waits for it then."""
        command = [LEASELOCK, "--quiet", "run", *arguments, "--", "cat"]
        with subprocess.Popen(command, env=self.environment, stdin=subprocess.PIPE) as process:
            try:
                yield process
                process.stdin.close()
                assert process.wait(PATIENCE) == 0, f"{self.name}: run {arguments} gave {process.returncode}"
            finally:
                process.terminate()

    def finish(self):
        """Ends the proxy, and returns its decisions."""
        return json.loads(self.proxy.communicate(timeout=PATIENCE)[0])


# --- the work of the roles ---------------------------------------------------


def hold_every_kind(holder, observer):
    holder.run("run", "app/plain", "--", "true")
    holder.run("run", "app/one", "app/other", "--", "true")
    holder.run("run", "--once", "--retention", "1h", "app/once", "--", "true")
    holder.run("run", "--once", "app/forgotten", "--", "true")

    for name, first, second in [
        ("app/fair", "--fair", "--fair"),
        ("app/semaphore", "--limit=1", "--limit=1"),
        ("app/table", "--shared", "--exclusive"),
    ]:
        with holder.asking_for(first, name) as holding:
            observer.await_count(name, "holders", 1)
            with holder.asking_for(second, name):
                observer.await_count(name, "waiters", 1)
                assert name in observer.run("ls", "--waiters", name)
                holding.stdin.close()

    # Holders beyond the fourth stay under their tickets, and leave without a write of the record.
    with contextlib.ExitStack() as readers:
        for count in range(1, 8):
            readers.enter_context(holder.asking_for("--shared", "app/crowd"))
            observer.await_count("app/crowd", "holders", count)
        observer.run("ls")

    subprocess.run([sys.executable, "-c", CRASH], env=holder.environment, check=True, timeout=PATIENCE)
    for name in "app/broken", "app/crashed":
        assert observer.show(name)["holders"][-1]["ticket"], f"no holder of {name} has left a ticket"

    # This is the check at the end of each cloud's guide.
    assert "app/plain" in holder.run("ls", "--all", "app/")


def schedule_and_batch(holder, observer):
    holder.run("run", "--once-per", "3650d", "--timezone", "UTC", "app/nightly", "--", "true")
    holder.run("resize", "app/semaphore", "2")

    # The second call finds the keys by a listing, and surveys them.
    store = leaselock.open(holder.url)
    each = store.each("app/batch", retention=3600)
    assert [each.run(range(17), str)["ran_here"] for _ in range(2)] == [17, 0]
    assert observer.show("app/batch")["succeeded"] == 17
    store.shutdown()


def observe(observer):
    for options in [], ["--all"], ["--once"], ["--names"]:
        assert "app/" in observer.run("ls", *options)
    assert observer.show("app/crowd")["state"] == "free"
    assert observer.show("app/never-used")["state"] == "absent"
    observer.run("show", "app/once")
    observer.run("history", "app/fair")
    observer.run("status", "app/fair", "--succeeded-within", "1h")
    assert "app/nightly" in observer.run("status", "--json")
    assert "app/nightly" in observer.run("history", "--since", "1h")


def operate(operator, holder):
    holder.run("acquire", "--ttl", "10m", "app/stuck")
    for name, kind in ("app/stuck", []), ("app/broken", ["--exclusive"]):
        operator.run("break", "--force", "--now", name)
        holder.run("run", *kind, "--wait", f"{PATIENCE}s", name, "--", "true")
    for key in "app/forgotten", "app/nightly":
        operator.run("forget", "--force", key)


def diagnose(cloud, roles):
    for role in roles["holder"], roles["operator"], roles["pruner"]:
        found = {it["feature"]: it["status"] for it in json.loads(role.run("doctor", "--json"))["features"]}
        # Amazon's policies name the records that a role may write, and Google's cannot forbid deletions.
        locks = "limited" if cloud == "s3" and role.name != "operator" else "works"
        pruning = "works" if cloud == "gcs" or role.name == "pruner" else "fails"
        assert found == {"plain_locks": locks, "queues": locks, "retention": locks, "pruning": pruning}, found


def pay_and_prune(roles, clock, journal):
    holder, observer, pruner = roles["holder"], roles["observer"], roles["pruner"]
    environment = {**holder.environment, "PROVIDER_URL": "http://provider"}
    orders = [payments.Payment(f"u{number % 3}", f"order-{number}") for number in range(6)]

    def names(*options):
        return {json.loads(line)["name"] for line in observer.run("ls", "--json", *options).splitlines()}

    def prune():
        pruner.run("prune", "--older-than", payments.OLDER_THAN, "--also", "crashes,payloads")

    # Each payment arrives at both processes at once.
    with payments.service(environment, journal) as ports, ThreadPoolExecutor(len(ports)) as clients:
        charges = {order: set(clients.map(payments.pay, [order] * len(ports), ports)) for order in orders}
    assert all(len(ids) == 1 for ids in charges.values()), f"a duplicate was charged: {charges}"
    assert names("users/") == {order.lock for order in orders}

    clock.skip(payments.PERIOD)
    prune()
    resized = {"app/semaphore"}
    assert names() == resized, "idle locks remain"
    assert names("--once") == {order.key for order in orders}, "exactly the receipts are within their retention"
    with payments.service(environment, journal) as ports:
        assert {payments.pay(orders[0], ports[0])} == charges[orders[0]]

    clock.skip(payments.PERIOD)
    prune()
    assert names() == resized and not names("--once"), "old records remain"
    assert journal.read_text().count('"charge"') == len(orders)


# --- the decisions -----------------------------------------------------------


def check_decisions(role, decisions, prefix):
    denied = [it for it in decisions if not it["permitted"]]
    of_doctor = f"{prefix}/leaselock-check-"
    unexpected = [(it["operation"], it["key"]) for it in denied if not it["key"].startswith(of_doctor)]
    assert not unexpected, f"the policy of the {role} denies {unexpected}"
    missing = EXPECTED[role] - {it["operation"] for it in decisions if it["permitted"]}
    assert not missing, f"the work of the {role} proves nothing about {missing}"


def evaluate(policy, decisions, prefix):
    """Lets the other evaluator repeat the decisions with one of Amazon's policies, and the bucket's."""

    def filled_in(name, application=""):
        text = (POLICIES / f"aws/{name}.json").read_text()
        return json.loads(text.replace("PREFIX", prefix).replace("APP", application))

    # No role may send this request, so an evaluator that allows everything cannot pass.
    record = f"arn:aws:s3:::BUCKET/{prefix}/app/plain.lock"
    plain_delete = {"needs": [{"action": "s3:DeleteObject", "resource": record, "context": {}}], "permitted": False}
    decisions = [*decisions, plain_delete]

    question = {
        "identity": [filled_in(policy, application) for application in APPLICATIONS],
        "bucket": filled_in("bucket"),
        "requests": [it["needs"] for it in decisions],
    }
    command = ["node", Path(__file__).with_name("evaluate_iam.cjs")]
    verdicts = json.loads(subprocess.check_output(command, input=json.dumps(question), text=True, timeout=PATIENCE))
    disputed = [it for it, verdict in zip(decisions, verdicts, strict=True) if verdict != it["permitted"]]
    assert not disputed, f"with {policy}.json, iam-simulate decides otherwise about {disputed[:5]}"


@pytest.mark.parametrize("cloud", EMULATORS)
def test_each_role_can_do_its_work(cloud, tmp_path):
    clock = ShiftedClock(tmp_path / "clock")
    prefix = f"permissions-{os.urandom(4).hex()}"
    environment = {
        **clock.environment,
        "PATH": os.environ["PATH"],
        "PYTHONPATH": os.environ.get("PYTHONPATH", ""),
        "XDG_RUNTIME_DIR": str(tmp_path),
        "LEASELOCK_CONFIG": "",
    }
    # After a failure, the proxies end with this process, which closes their input.
    roles = {name: Role(name, cloud, prefix, environment) for name in ROLES}

    hold_every_kind(roles["holder"], roles["observer"])
    schedule_and_batch(roles["holder"], roles["observer"])
    observe(roles["observer"])
    operate(roles["operator"], roles["holder"])
    diagnose(cloud, roles)
    pay_and_prune(roles, clock, tmp_path / "journal")

    decisions = {name: role.finish() for name, role in roles.items()}
    for name in ROLES:
        check_decisions(name, decisions[name], prefix)
    if cloud == "s3":
        for policy in *ROLES, "holder-prefix":
            evaluate(policy, decisions[policy.removesuffix("-prefix")], prefix)

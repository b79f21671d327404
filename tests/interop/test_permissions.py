"""Checks that each role can do its work with only the permissions we ship, under each cloud's profile.

Each role reaches the emulator through its own `fault-proxy`, which enforces the role's policy from docs/policies/ and
logs every request. The test fails if any request is denied, except those for the record that `leaselock doctor` uses to
probe its permissions. For AWS, @cloud-copilot/iam-simulate then evaluates the same requests, and must agree with every
decision.

The last step runs python/examples/payment_service.py and prunes its records. To age the records, we shift the clocks of
the programs and of the proxies, which set the date on responses. The emulators' clocks aren't shifted, so anything
written afterwards immediately looks old. From then on, we therefore send only one request at a time.

`./test permissions` runs this with the emulators, Node.js, and a Python environment with leaselock and FastAPI.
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
#: The folders that the holder's locks and keys are in. The payment example uses the last two.
APPLICATIONS = ["app", "payments", "users"]
#: Operations that each role must send at least once. Otherwise the permissions for them would go untested.
EXPECTED = {
    "holder": {"Read", "Miss", "Create", "Update", "Delete", "List"},
    "observer": {"Read", "Miss", "List"},
    "operator": {"Read", "Miss", "Create", "Update", "Delete", "List"},
    "pruner": {"Read", "Miss", "Create", "Update", "Delete", "DeleteIf", "List"},
}

#: Takes each lock as five readers, then crashes. The fifth reader holds the lock under a queue ticket, which is left
#: behind for the operator or the pruner.
CRASH = """
import leaselock, os
stores = [leaselock.open(os.environ["LEASELOCK_STORE"]) for _ in range(5)]
guards = [store.read_lock(name).acquire() for name in ("app/broken", "app/crashed") for store in stores]
os._exit(0)
"""


class Role:
    """One identity, with its own proxy through which it runs commands."""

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
        """Starts `leaselock run`, which holds the lock until the block ends.

        If it hasn't acquired the lock by then, leaving the block waits until it has.
        """
        command = [LEASELOCK, "--quiet", "run", *arguments, "--", "cat"]
        with subprocess.Popen(command, env=self.environment, stdin=subprocess.PIPE) as process:
            try:
                yield process
                process.stdin.close()
                assert process.wait(PATIENCE) == 0, f"{self.name}: run {arguments} gave {process.returncode}"
            finally:
                process.terminate()

    def finish(self):
        """Stops the proxy, and returns the access decisions it made."""
        return json.loads(self.proxy.communicate(timeout=PATIENCE)[0])


# --- each role's work --------------------------------------------------------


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

    # Holders after the fourth stay under their tickets, and release the lock without writing the record.
    with contextlib.ExitStack() as readers:
        for count in range(1, 8):
            readers.enter_context(holder.asking_for("--shared", "app/crowd"))
            observer.await_count("app/crowd", "holders", count)
        observer.run("ls")

    subprocess.run([sys.executable, "-c", CRASH], env=holder.environment, check=True, timeout=PATIENCE)
    for name in "app/broken", "app/crashed":
        assert observer.show(name)["holders"][-1]["ticket"], f"no holder of {name} has left a ticket"

    # This is the check that each cloud's guide ends with.
    assert "app/plain" in holder.run("ls", "--all", "app/")


def schedule_and_batch(holder, observer):
    holder.run("run", "--once-per", "3650d", "--timezone", "UTC", "app/nightly", "--", "true")
    holder.run("resize", "app/semaphore", "2")

    # The second call lists the keys, and surveys them to find the items that are already done.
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
        # The AWS policies restrict which records a role may write, and the GCS policies can't forbid deletions.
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

    # Send each payment to both processes at once.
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


# --- access decisions --------------------------------------------------------


def check_decisions(role, decisions, prefix):
    denied = [it for it in decisions if not it["permitted"]]
    of_doctor = f"{prefix}/leaselock-check-"
    unexpected = [(it["operation"], it["key"]) for it in denied if not it["key"].startswith(of_doctor)]
    assert not unexpected, f"the policy of the {role} denies {unexpected}"
    missing = EXPECTED[role] - {it["operation"] for it in decisions if it["permitted"]}
    assert not missing, f"the work of the {role} proves nothing about {missing}"


def evaluate(policy, decisions, prefix):
    """Checks that iam-simulate reaches the same decisions, given one AWS identity policy and the bucket policy."""

    def filled_in(name, application=""):
        text = (POLICIES / f"aws/{name}.json").read_text()
        return json.loads(text.replace("PREFIX", prefix).replace("APP", application))

    # Add a request that no role may send, so that an evaluator that allows everything fails the test.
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
    # If the test fails, the proxies exit when this process does, because their stdin closes.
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

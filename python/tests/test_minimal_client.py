"""The rules under "A minimal client" in docs/internals/protocol.md are enough to share locks with leaselock.

For a rule that's easy to miss, the test also runs the client without the rule, and expects two holders.
"""

import hashlib
import json
import os
import signal
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from urllib.parse import parse_qsl, urlsplit

import boto3
import pytest

import leaselock
import minimal_client
from conftest import PATIENCE, eventually, url_on
from minimal_client import Client, Lost, Unreadable

#: In seconds. Long enough that no lease expires by itself during a test.
TTL = 600
BUSY = 75


def vectors(name):
    # python/check.sh copies the tests next to `docs`.
    docs = next(folder / "docs" for folder in Path(__file__).parents if (folder / "docs").is_dir())
    found = json.loads((docs / "vectors" / f"{name}.json").read_text(encoding="utf-8"))
    assert found
    return found


class World:
    """A fresh prefix on an S3 emulator, shared by the CLI and minimal clients."""

    def __init__(self, url, command):
        self.url, self.command = url, command
        self.processes = []
        self.skipped = 0
        parts = urlsplit(url)
        options = dict(parse_qsl(parts.query))
        self.bucket, self.prefix = parts.netloc, parts.path.strip("/")
        self.s3 = boto3.client(
            "s3",
            endpoint_url=options["aws_endpoint"],
            region_name=options["aws_region"],
            aws_access_key_id=options["aws_access_key_id"],
            aws_secret_access_key=options["aws_secret_access_key"],
        )

    def client(self):
        return Client(self.s3, self.bucket, self.prefix, lambda: time.monotonic() + self.skipped)

    def skip_a_lease(self):
        """Advances the minimal clients' clock, so that entries unchanged since they last looked have expired."""
        self.skipped += 1.02 * TTL + 0.05

    def record(self, key):
        return self.client().read(key)[0]

    def start(self, *words):
        environment = {**os.environ, "LEASELOCK_STORE": self.url}
        streams = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
        process = subprocess.Popen([self.command, "--no-check", *words], env=environment, **streams)
        self.processes.append(process)
        return process

    def run(self, *words):
        process = self.start(*words)
        output, _ = process.communicate(timeout=PATIENCE)
        return process.returncode, output

    def is_busy_for_the_command(self, name):
        code, _ = self.run("run", "-n", name, "--", "true")
        assert code in (0, BUSY)
        return code == BUSY


@pytest.fixture
def world(tmp_path, command):
    world = World(url_on("ministack", tmp_path), command)
    yield world
    for process in world.processes:
        with process:
            process.kill()


with_and_without_the_rule = pytest.mark.parametrize("has_rule", [True, False], ids=["with_rule", "without_rule"])


def test_keys_are_those_of_the_vectors():
    for vector in vectors("keys"):
        if "key" in vector:
            key = minimal_client.key_of(vector["name"])
            assert f"{vector['prefix']}/{key}".lstrip("/") == vector["key"]


@pytest.mark.parametrize("vector", vectors("records"), ids=lambda vector: vector["about"])
def test_record_means_what_the_vector_says(vector):
    key, body = vector["key"], vector.get("text", json.dumps(vector.get("record")))
    if "fault" in vector:
        with pytest.raises(Unreadable) as refused:
            minimal_client.parse(key, body)
        assert refused.value.args == (vector["fault"],)
        return

    record = minimal_client.parse(key, body)
    assert vector["meaning"] == ("held" if record["holders"] else "done" if "done" in record else "free")
    for entry in record["holders"]:
        assert minimal_client.expires_by_itself(entry) == vector["expires"]
        if "ticket" in vector:
            assert minimal_client.ticket_key(key, entry) == vector["ticket"]


def test_clients_and_commands_take_turns_with_rising_tokens(world, tmp_path):
    log = tmp_path / "log"
    turns = 4

    def as_command():
        work = f'echo "in $LEASELOCK_TOKEN" >>{log}; sleep 0.05; echo "out $LEASELOCK_TOKEN" >>{log}'
        for _ in range(turns):
            assert world.run("run", "--fair", "x", "--", "sh", "-c", work)[0] == 0

    def as_client():
        client, refusals, end = world.client(), 0, time.monotonic() + PATIENCE
        for _ in range(turns):
            while not (lease := client.try_acquire("x", TTL)):
                assert time.monotonic() < end
                refusals += 1
                time.sleep(0.05)
            with log.open("a", buffering=1) as lines:
                print("in", lease.token, file=lines)
                lease.renew()
                print("out", lease.token, file=lines)
            lease.release()
        return refusals

    # Hold the lock at first, so that all four find it busy and really compete.
    first = world.client().try_acquire("x", TTL)
    with ThreadPoolExecutor(4) as pool:
        contenders = [pool.submit(work) for work in (as_client, as_command, as_client, as_command)]
        eventually("a command waits", lambda: world.record("x.lock").get("wanted_since"))
        first.release()
        results = [contender.result() for contender in contenders]

    assert results[0] > 0 and results[2] > 0
    lines = log.read_text().splitlines()
    tokens = sorted({int(line.split()[1]) for line in lines})
    assert len(tokens) == 4 * turns
    assert lines == [f"{word} {token}" for token in tokens for word in ("in", "out")]


@with_and_without_the_rule
def test_name_with_encoded_characters_is_one_lock(world, monkeypatch, has_rule):
    if not has_rule:
        monkeypatch.setattr(minimal_client, "key_of", lambda name: f"{name}.lock")
    name = "café/50% #1~+&"

    lease = world.client().try_acquire(name, TTL)

    assert world.is_busy_for_the_command(name) == has_rule
    assert lease.is_held()


@pytest.mark.parametrize("plans_renewal", [True, False])
def test_break_before_the_first_renewal_waits_for_the_holder(world, monkeypatch, plans_renewal):
    if not plans_renewal:
        times = minimal_client.times_of_renewal
        monkeypatch.setattr(minimal_client, "times_of_renewal", lambda ttl: {**times(ttl), "renews_at": None})
    lease = world.client().try_acquire("x", TTL)

    assert world.run("break", "x", "--force", "--reason", "it hangs")[0] == 0

    assert world.is_busy_for_the_command("x")
    assert lease.is_held()
    with pytest.raises(Lost):
        lease.renew()
    lease.release()
    assert not world.is_busy_for_the_command("x")
    broken = world.record("x.lock")["history"][0]
    assert (broken["token"], broken["ended"], broken["reason"]) == (lease.token, "broken", "it hangs")


def command_under_its_ticket(world, name):
    """Starts a CLI process that queues and is admitted by a release. It holds the lock until its stdin closes."""
    first = leaselock.open(world.url, check=False).lock(name, ttl=TTL).acquire()
    key = minimal_client.key_of(name)
    holder = world.start("hold", "--fair", "--ttl", "60s", name)
    eventually("the command waits", lambda: world.record(key).get("wanted_since"))
    first.release()
    eventually("the command is admitted", lambda: any("ticket" in entry for entry in world.record(key)["holders"]))
    return holder, minimal_client.ticket_key(key, world.record(key)["holders"][0])


@with_and_without_the_rule
def test_entry_under_a_live_ticket_is_not_taken(world, monkeypatch, has_rule):
    holder, _ = command_under_its_ticket(world, "é")
    assert json.loads(holder.stdout.readline())["event"] == "held"
    if not has_rule:
        monkeypatch.setattr(
            minimal_client, "ticket_key", lambda key, entry: f".leaselock/queue/{entry['ticket']}.ticket"
        )

    assert (world.client().try_acquire("é", TTL) is None) == has_rule
    assert holder.poll() is None


@with_and_without_the_rule
def test_entry_under_a_renewed_ticket_does_not_expire(world, monkeypatch, has_rule):
    holder, key = command_under_its_ticket(world, "x")
    # The CLI would soon renew its entry. Freeze it, and renew only its ticket on its behalf.
    holder.send_signal(signal.SIGSTOP)
    if not has_rule:
        monkeypatch.setattr(minimal_client, "expires_by_itself", lambda entry: True)
    client = world.client()
    assert client.try_acquire("x", TTL) is None

    ticket, version = client.read(key)
    ticket["holders"][0]["renewals"] += 1
    assert client.write(key, ticket, version)
    world.skip_a_lease()

    assert (client.try_acquire("x", TTL) is None) == has_rule


def test_client_ends_the_ticket_of_a_dead_holder_and_takes_over(world):
    holder, ticket = command_under_its_ticket(world, "x")
    holder.send_signal(signal.SIGKILL)
    holder.wait(PATIENCE)
    client = world.client()
    assert client.try_acquire("x", TTL) is None

    world.skip_a_lease()

    lease = client.try_acquire("x", TTL)
    assert world.record(ticket)["holders"] == []
    assert world.is_busy_for_the_command("x")
    assert world.record("x.lock")["history"][-1]["token"] < lease.token


def test_command_takes_over_from_a_client_that_does_not_renew(world):
    lease = world.client().try_acquire("x", ttl=1)

    code, token = world.run("run", "x", "--", "printenv", "LEASELOCK_TOKEN")

    assert code == 0 and int(token) > lease.token
    assert not lease.is_held()
    assert world.record("x.lock")["history"][0]["ended"] == "expired"


def test_work_that_one_side_has_done_is_not_done_by_the_other(world):
    client = world.client()
    assert world.run("run", "--once", "ours", "--", "false")[0] == 1
    assert world.record("ours.lock")["attempts"] == 1
    client.try_acquire("ours", TTL, "once").finish({"receipt": 7})
    assert "attempts" not in world.record("ours.lock")
    assert world.run("run", "--once", "ours", "--", "false")[0] == 0
    assert leaselock.open(world.url, check=False).once("ours").run(lambda: None) == {"receipt": 7}

    vector = vectors("fingerprints")[2]
    assert world.run("run", "--once", "--fingerprint", vector["description"], "theirs", "--", "true")[0] == 0
    assert client.try_acquire("theirs", TTL, "once") is None
    assert world.record("theirs.lock")["done"]["fingerprint"] == hashlib.sha256(vector["digested"].encode()).hexdigest()

"""Equal stores in one process share credentials and connections, and different stores don't."""

import json
import os
import pickle
import re
import subprocess
import sys
import threading
import uuid
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

import leaselock
from conftest import PATIENCE, unix_only

KEYS = {"SecretAccessKey": "b", "Token": "c", "Expiration": "2100-01-01T00:00:00Z"}


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self):
        if self.path == "/credentials":
            # Each fetch returns a new key. The tests count keys that were used rather than fetches, because a fetch
            # that times out on a stalled host is retried.
            status, body = 200, json.dumps({**KEYS, "AccessKeyId": uuid.uuid4().hex}).encode()
        elif "leaselock-hedge" in self.headers:
            # On a busy host, a request may be hedged. Rejecting the copy makes the library wait for the original.
            status, body = 400, b""
        else:
            self.server.ports.append(self.client_address[1])
            self.server.key_ids.append(re.search("Credential=([^/]*)", self.headers["Authorization"])[1])
            status, body = 404, b"<Error><Code>NoSuchKey</Code></Error>"
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


@pytest.fixture
def server(monkeypatch, tmp_path):
    """An empty bucket that also serves credentials. It records the client's port and key for each read."""
    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.ports, server.key_ids = [], []
        for name in list(os.environ):
            if name.startswith("AWS_"):
                monkeypatch.delenv(name)
        endpoint = f"http://127.0.0.1:{server.server_port}"
        monkeypatch.setenv("USERPROFILE" if sys.platform == "win32" else "HOME", str(tmp_path))
        monkeypatch.setenv("AWS_ENDPOINT_URL", endpoint)
        monkeypatch.setenv("AWS_ALLOW_HTTP", "true")
        monkeypatch.setenv("AWS_CONTAINER_CREDENTIALS_FULL_URI", f"{endpoint}/credentials")
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        yield server
        server.shutdown()


def use_once(**options):
    leaselock.open("s3://locks", **options).lock("x").inspect()


def test_unpickled_stores_share_credentials_and_connections(server):
    pickled = pickle.dumps(leaselock.open("s3://locks"))
    with ThreadPoolExecutor(3) as pool:
        list(pool.map(lambda _: pickle.loads(pickled).lock("x").inspect(), range(60)))
    assert len(set(server.key_ids)) == 1
    assert len(server.ports) >= 60 and len(set(server.ports)) <= 30


def test_shutdown_leaves_an_equal_store_open(server):
    first, second = leaselock.open("s3://locks"), leaselock.open("s3://locks")
    first.lock("x").inspect()
    first.shutdown()
    with pytest.raises(leaselock.ShutDown):
        first.lock("x").acquire()
    second.lock("x").inspect()
    assert len(set(server.key_ids)) == 1


def test_changed_variable_ends_the_sharing(server, monkeypatch):
    use_once()
    # A `credential_process` may read any variable.
    monkeypatch.setenv("TENANT", "other")
    use_once()
    assert len(set(server.key_ids)) == 2

    # Lambda changes this variable on every invocation.
    monkeypatch.setenv("_X_AMZN_TRACE_ID", "Root=1")
    use_once()
    assert len(set(server.key_ids)) == 2


@pytest.mark.parametrize("variable", [None, "AWS_SHARED_CREDENTIALS_FILE"])
def test_store_that_is_opened_after_a_login_has_the_new_keys(server, monkeypatch, tmp_path, variable):
    monkeypatch.delenv("AWS_CONTAINER_CREDENTIALS_FULL_URI")
    file = tmp_path / ".aws/credentials"
    if variable:
        file = tmp_path / "elsewhere"
        monkeypatch.setenv(variable, str(file))
    file.parent.mkdir(exist_ok=True)
    for key_id in ["first", "second"]:
        file.write_text(f"[default]\naws_access_key_id = {key_id}\naws_secret_access_key = b\n")
        use_once()
        assert server.key_ids[-1] == key_id


class Account:
    def __init__(self, key_id):
        self.key_id, self.calls = key_id, 0

    def credentials(self):
        self.calls += 1
        return {"access_key_id": self.key_id, "secret_access_key": "b"}


def test_stores_share_only_with_the_same_provider(server):
    # Each account is dropped immediately, so the next one could reuse its memory address.
    for number in range(40):
        use_once(credential_provider=Account(f"account-{number}").credentials)
        assert server.key_ids[-1] == f"account-{number}"

    account = Account("same")
    for _ in range(5):
        use_once(credential_provider=account.credentials)
    assert account.calls == 1


def test_only_a_store_with_the_same_provider_counts_as_waiting_for_itself(server):
    """Some servers pick the tenant from the access key, and give each tenant its own buckets."""

    def once_of(account):
        return leaselock.open("s3://locks", credential_provider=account.credentials).once("x")

    one, other = Account("one"), Account("other")
    assert once_of(one)._is_same_work(once_of(one))
    assert not once_of(one)._is_same_work(once_of(other))


def test_variable_that_names_another_server_makes_another_store(server, monkeypatch):
    first = leaselock.open("s3://locks").once("x")
    monkeypatch.setenv("AWS_ENDPOINT_URL", "http://127.0.0.1:9")
    assert not first._is_same_work(leaselock.open("s3://locks").once("x"))


FORK = """
import os, leaselock
leaselock.open("s3://locks").lock("x").inspect()
child = os.fork()
if child == 0:
    leaselock.open("s3://locks").lock("x").inspect()
    os._exit(0)
assert os.waitpid(child, 0)[1] == 0
"""


@unix_only
def test_forked_child_has_connections_of_its_own(server):
    subprocess.run([sys.executable, "-c", FORK], check=True, timeout=PATIENCE)
    assert server.ports[0] != server.ports[-1]
    assert len(set(server.key_ids)) == 2

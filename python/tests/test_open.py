"""Opening stores: directories, options and credentials."""

import contextlib
import os
import pickle
import re
import socket
import subprocess
import sys
import threading
import time
from datetime import datetime, timedelta, timezone
from http.server import BaseHTTPRequestHandler, HTTPServer
from types import SimpleNamespace
from urllib.parse import parse_qsl

import pytest

import leaselock
from conftest import PATIENCE, eventually, unix_only, url_on


@unix_only
def test_missing_directory_is_created_only_on_request(tmp_path):
    """Otherwise, if a network share weren't mounted, each machine would get its own locks."""
    url = f"file://{tmp_path}/share/locks"
    with pytest.raises(leaselock.StoreNotFound, match="mount the share.*create=true") as error:
        leaselock.open(url)
    assert isinstance(error.value, FileNotFoundError) and not (tmp_path / "share").exists()
    with leaselock.open(url, create=True).lock("x"):
        assert (tmp_path / "share" / "locks").is_dir()
    leaselock.open(url)


def test_plain_http_needs_permission_at_once():
    for options in [{"endpoint": "http://127.0.0.1:1"}, {"aws_endpoint_url": "http://127.0.0.1:1", "region": None}]:
        with pytest.raises(leaselock.InvalidUrl, match="plain HTTP to http://127.0.0.1:1 .*allow_http=true"):
            leaselock.open("s3://locks", storage_options=options)


def test_unreachable_store_is_reported_during_the_wait(caplog):
    with socket.socket() as reserved:  # Reserves a port on which nothing listens.
        reserved.bind(("127.0.0.1", 0))
        endpoint = f"http://127.0.0.1:{reserved.getsockname()[1]}"
        keys = {"access_key_id": "a", "secret_access_key": "b"}
        store = leaselock.open("s3://locks", endpoint=endpoint, allow_http=True, **keys)
        waiting = threading.Thread(target=lambda: acquire_and_ignore(store.lock("x"), 10), daemon=True)
        waiting.start()
        eventually("the log names the cause", lambda: "nothing listens there" in caplog.text)
        assert waiting.is_alive()
        store.shutdown()
        waiting.join(PATIENCE)


def acquire_and_ignore(lock, timeout):
    with contextlib.suppress(leaselock.LeaselockError):
        lock.acquire(timeout=timeout)


def s3_options(library, given):
    """Translates a URL's options into the names that `library` uses."""
    key, secret, region, endpoint = (
        given[f"aws_{name}"] for name in ["access_key_id", "secret_access_key", "region", "endpoint"]
    )
    return {
        "s3fs": {"key": key, "secret": secret, "client_kwargs": {"endpoint_url": endpoint, "region_name": region}},
        "PyIceberg": {
            "s3.access-key-id": key,
            "s3.secret-access-key": secret,
            "s3.region": region,
            "s3.endpoint": endpoint,
        },
        "deltalake": {
            "AWS_ACCESS_KEY_ID": key,
            "AWS_SECRET_ACCESS_KEY": secret,
            "AWS_REGION": region,
            "AWS_ENDPOINT_URL": endpoint,
            "AWS_ALLOW_HTTP": "true",
            "AWS_S3_ALLOW_UNSAFE_RENAME": "true",
        },
        "polars": {
            "aws_access_key_id": key,
            "aws_secret_access_key": secret,
            "aws_region": region,
            "aws_endpoint_url": endpoint,
            "aws_allow_http": True,
        },
    }[library]


@pytest.mark.parametrize("library", ["s3fs", "PyIceberg", "deltalake", "polars"])
def test_options_of_other_libraries_are_known(tmp_path, library):
    url, _, query = url_on("ministack", tmp_path).partition("?")
    options = s3_options(library, dict(parse_qsl(query)))
    with leaselock.open(url, storage_options=options).lock("x") as guard:
        assert guard.is_held
    with pytest.raises(leaselock.InvalidUrl, match="aws_regoin"):
        leaselock.open(url, storage_options={**options, "aws_regoin": "x"})


@pytest.mark.parametrize(
    "url, options, message",
    [
        (
            "s3://locks",
            {"s3.access-point": "a"},
            'unknown store option: "s3.access-point" (hint: leave it',
        ),
        ("s3://locks", {"py-io-impl": "pyarrow"}, 'unknown store option: "py-io-impl"'),
        ("s3://locks", {"gcs.oauth2.token": "a"}, 'unknown store option: "gcs.oauth2.token"'),
        ("gs://locks", {"client_kwargs": {"region_name": "a"}}, 'unknown store option: "region_name"'),
        ("memory:///", {"s3.region": "a"}, 'remove "s3.region"'),
        ("s3://locks", {"s3.endpoint": "minio"}, "the store option s3.endpoint is invalid"),
        (
            "s3://locks",
            {"s3.endpoint": "https://a", "aws_endpoint": "https://b"},
            "the store options aws_endpoint and s3.endpoint contradict",
        ),
    ],
)
def test_refused_option_is_named_as_it_was_written(url, options, message):
    with pytest.raises(leaselock.InvalidUrl, match=re.escape(message)):
        leaselock.open(url, storage_options=options)


def test_credential_provider_must_be_a_function():
    with pytest.raises(TypeError, match="credential_provider must be a function.*not OfBotocore"):
        leaselock.open("s3://locks", credential_provider=OfBotocore())


def test_options_of_adlfs_and_gcsfs_are_known(tmp_path):
    url, _, query = url_on("azurite", tmp_path).partition("?")
    given = dict(parse_qsl(query))
    account = {name: given[f"azure_storage_{name}"] for name in ["account_name", "account_key", "endpoint"]}
    with leaselock.open(url, storage_options={**account, "allow_http": True}).lock("x") as guard:
        assert guard.is_held
    with pytest.raises(leaselock.InvalidUrl, match="/no/such/key.json cannot be read"):
        leaselock.open("gs://locks", storage_options={"token": "/no/such/key.json"})


@unix_only
def test_store_of_obstore_opens_the_same_place(tmp_path):
    from obstore.store import LocalStore, MemoryStore, from_url

    url, _, query = url_on("ministack", tmp_path).partition("?")
    options = dict(parse_qsl(query))
    client = {"allow_http": options.pop("aws_allow_http") == "true"}
    theirs = from_url(url, config=options, client_options=client)
    with leaselock.open(theirs).lock("x"):
        assert leaselock.open(f"{url}?{query}").lock("x").locked()
        theirs.put("data/x", b"1")
    assert leaselock.open(theirs).objects().read("data/x") == b"1"
    with leaselock.open(LocalStore(tmp_path / "locks")).lock("y"):
        assert leaselock.open(f"file://{tmp_path}/locks").lock("y").locked()
    with pytest.raises(TypeError, match="MemoryStore"):
        leaselock.open(MemoryStore())


@pytest.fixture
def server():
    """A server that denies access and records the credentials it receives."""
    seen = []

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            key = re.search("Credential=([^/]*)", self.headers.get("Authorization", ""))
            # On a busy host, a request may be hedged. Ignore the copy.
            if "leaselock-hedge" not in self.headers:
                seen.append((key and key[1], self.headers.get("x-amz-security-token")))
            self.send_response(403)
            self.send_header("Content-Length", "0")
            self.end_headers()

        def log_message(self, *_):
            pass

    server = HTTPServer(("127.0.0.1", 0), Handler)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    options = {"endpoint": f"http://127.0.0.1:{server.server_port}", "allow_http": True, "region": "x"}
    yield SimpleNamespace(seen=seen, options=options)
    server.shutdown()
    server.server_close()


def credentials_at(server, times=1, **options):
    """Sends `times` requests through a new store, and returns the credentials that the server received."""
    store = leaselock.open("s3://locks", **server.options, **options)
    server.seen.clear()
    for _ in range(times):
        with pytest.raises(leaselock.PermissionDenied):
            store.lock("x").inspect()
    return server.seen


class OfBotocore:
    """Mimics the result of `boto3.Session().get_credentials()`."""

    def get_frozen_credentials(self):
        return SimpleNamespace(access_key="id", secret_key="secret", token="token")


async def asynchronous():
    return {"access_key_id": "id", "secret_access_key": "secret", "token": "token", "expires_at": None}


IN_AN_HOUR = datetime.now(timezone.utc) + timedelta(hours=1)


@pytest.mark.parametrize(
    "provider",
    [
        OfBotocore,
        asynchronous,
        lambda: {"access_key_id": "id", "secret_access_key": "secret", "token": "token", "expires_at": IN_AN_HOUR},
        # The format that polars expects.
        lambda: (
            {"aws_access_key_id": "id", "aws_secret_access_key": "secret", "aws_session_token": "token"},
            int(time.time()) + 3600,
        ),
        # The format that STS returns.
        lambda: {
            "AccessKeyId": "id",
            "SecretAccessKey": "secret",
            "SessionToken": "token",
            "Expiration": IN_AN_HOUR,
        },
    ],
)
def test_credentials_of_a_function_are_used(server, provider):
    calls = []

    def counted():
        calls.append(1)
        return provider()

    assert credentials_at(server, times=3, credential_provider=counted) == [("id", "token")] * 3
    assert len(calls) == 1


def test_function_renews_credentials_that_expire(server):
    numbers = iter(range(100))

    def renew():
        return {"access_key_id": f"id{next(numbers)}", "secret_access_key": "secret"}, time.time() + 10

    store = leaselock.open("s3://locks", credential_provider=renew, **server.options)

    def uses_new_key():
        with pytest.raises(leaselock.PermissionDenied):
            store.lock("x").inspect()
        return server.seen[-1][0] != "id0"

    eventually("a new key is used", uses_new_key)
    assert server.seen[0][0] == "id0"


def test_failed_function_raises_missing_credentials(server):
    def fail():
        raise OSError("the vault is sealed")

    store = leaselock.open("s3://locks", credential_provider=fail, **server.options)
    with pytest.raises(leaselock.MissingCredentials, match="the vault is sealed"):
        store.lock("x").inspect()
    store = leaselock.open("s3://locks", credential_provider=lambda: {"user": "me"}, **server.options)
    with pytest.raises(leaselock.MissingCredentials, match="'user', which is unknown"):
        store.lock("x").inspect()


def test_profile_wins_over_keys_of_the_environment(server, tmp_path, monkeypatch):
    file = tmp_path / "credentials"
    file.write_text("[prod]\naws_access_key_id = of-prod\naws_secret_access_key = secret\n")
    monkeypatch.setenv("AWS_SHARED_CREDENTIALS_FILE", str(file))
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "of-environment")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "secret")
    assert credentials_at(server) == [("of-environment", None)]
    assert credentials_at(server, profile="prod") == [("of-prod", None)]


def test_pickled_store_takes_its_credentials_along(server):
    store = leaselock.open(
        "s3://locks", access_key_id="id", secret_access_key="secret", session_token="token", **server.options
    )
    provided = leaselock.open("s3://locks", credential_provider=OfBotocore, **server.options)
    for original in [store, provided]:
        server.seen.clear()
        with pytest.raises(leaselock.PermissionDenied):
            pickle.loads(pickle.dumps(original)).lock("x").inspect()
        assert server.seen == [("id", "token")]


@pytest.fixture
def requested(monkeypatch):
    """A function that opens a store and returns the URL it reads the lock `x` from, as recorded by a proxy."""
    urls = []

    class Proxy(BaseHTTPRequestHandler):
        def do_GET(self):
            if "leaselock-hedge" not in self.headers:
                urls.append(self.path)
            self.send_error(403)

        def log_message(self, *_):
            pass

    def requested(url, **options):
        proxy = {"proxy_url": f"http://127.0.0.1:{server.server_port}", "allow_http": True, "skip_signature": True}
        store = leaselock.open(url, **proxy, **options)
        with pytest.raises(leaselock.PermissionDenied):
            store.lock("x").inspect()
        return urls.pop()

    for name in list(os.environ):
        if name.startswith(("AWS_", "AZURE_")):
            monkeypatch.delenv(name)
    with HTTPServer(("127.0.0.1", 0), Proxy) as server:
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        yield requested
        server.shutdown()


@pytest.mark.parametrize(
    "options, variables",
    [
        ({"s3.endpoint": "http://store.test"}, {}),
        ({"s3.endpoint": "http://store.test", "s3.force-virtual-addressing": True}, {}),
        ({"client_kwargs": {"endpoint_url": "http://store.test"}, "virtual_hosted_style_request": True}, {}),
        ({"s3.force-virtual-addressing": True}, {"AWS_ENDPOINT_URL": "http://store.test"}),
        ({}, {"AWS_ENDPOINT_URL_S3": "http://store.test", "AWS_VIRTUAL_HOSTED_STYLE_REQUEST": "true"}),
        ({"endpoint_url": "http://store.test"}, {"AWS_ENDPOINT_URL_S3": "http://other.test"}),
    ],
)
def test_options_and_variables_for_one_bucket_lead_to_one_record(requested, monkeypatch, options, variables):
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    one_record = ["http://store.test/lake/locks/x.lock", "http://lake.store.test/locks/x.lock"]
    assert requested("s3://lake/locks", storage_options=options) in one_record


def test_endpoint_of_a_profile_is_checked_too(monkeypatch, tmp_path):
    (tmp_path / "config").write_text("[profile lake]\nendpoint_url = https://lake.store.test\n")
    monkeypatch.setenv("AWS_CONFIG_FILE", str(tmp_path / "config"))
    for name in ["AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3"]:
        monkeypatch.delenv(name, raising=False)
    with pytest.raises(leaselock.InvalidUrl, match="virtual_hosted_style_request"):
        leaselock.open("s3://lake/locks", profile="lake")


@pytest.mark.parametrize(
    "url, variable",
    [
        ("https://lake.s3.us-east-1.amazonaws.com/locks", "AWS_ENDPOINT_URL"),
        ("https://account.r2.cloudflarestorage.com/lake/locks", "AWS_ENDPOINT_URL_S3"),
        ("https://team.blob.core.windows.net/lake/locks", "AZURE_STORAGE_ENDPOINT"),
        ("abfss://lake@team.dfs.core.windows.net/locks", "AZURE_STORAGE_ENDPOINT"),
    ],
)
def test_variable_does_not_redirect_a_url_that_names_its_server(monkeypatch, url, variable):
    """Otherwise, a process without the variable would use a different record."""
    monkeypatch.setenv(variable, "https://store.test")
    with pytest.raises(leaselock.InvalidUrl, match="an endpoint other than"):
        leaselock.open(url)


@unix_only
@pytest.mark.parametrize("emulator", ["ministack", "azurite", "gcs"])
def test_program_under_the_command_has_its_keys_or_learns_why_not(emulator, command, tmp_path):
    url = url_on(emulator, tmp_path)
    program = "import leaselock, os; print(leaselock.open(os.environ['LEASELOCK_STORE']).lock('outer').locked())"
    # If the program loses its keys or server, it must not reach the host's identity or a real cloud.
    closed = "http://127.0.0.1:1"
    variables = {"HOME": str(tmp_path), "AWS_EC2_METADATA_DISABLED": "true", "HTTPS_PROXY": closed}
    variables.update(IDENTITY_ENDPOINT=closed, GCE_METADATA_HOST="127.0.0.1:1", GCE_METADATA_IP="127.0.0.1:1")

    def run(*arguments, **more):
        line = [command, *arguments, "--no-check", "run", "outer", "--", sys.executable, "-c", program]
        return subprocess.run(
            line, env={**os.environ, **variables, **more}, capture_output=True, text=True, timeout=PATIENCE
        )

    assert run(LEASELOCK_STORE=url).stdout == "True\n"
    assert re.search(r"MissingCredentials: .*LEASELOCK_STORE: .*_key \(from --store\)", run("--store", url).stderr)

"""Tests jobs on a host whose first DNS server doesn't respond, which delays every glibc lookup by five seconds.

These tests run in the network namespace created by own_network.sh. The tests that need a metadata service at its
well-known address run there too.
"""

import asyncio
import contextlib
import json
import os
import socket
import socketserver
import struct
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
from slow_link import slow_link

import leaselock

METADATA_SERVICE = ("169.254.169.254", 80)
CLOUDS = {
    "s3://bucket": "AWS_PROFILE",
    "az://container?account_name=team": "AZURE_STORAGE_ACCOUNT_KEY",
    "gs://bucket": "GOOGLE_APPLICATION_CREDENTIALS",
}


class NameServer(socketserver.BaseRequestHandler):
    """A DNS server that resolves every name to 127.0.0.1, with no IPv6 address. See RFC 1035 for the format."""

    def handle(self):
        query, connection = self.request
        question = query[12 : query.index(b"\0", 12) + 5]
        asks_for_ipv4 = question[-4:-2] == b"\0\1"
        answer = query[:2] + struct.pack("!5H", 0x8180, 1, asks_for_ipv4, 0, 0) + question
        if asks_for_ipv4:
            answer += struct.pack("!3HIH", 0xC00C, 1, 1, 0, 4) + socket.inet_aton("127.0.0.1")
        connection.sendto(answer, self.client_address)


class SilentNameServer(socketserver.BaseRequestHandler):
    """A DNS server that never responds. It counts lookups as they start: each sends exactly one IPv4 query."""

    def handle(self):
        query, _ = self.request
        if query[query.index(b"\0", 12) + 1 :].startswith(b"\0\1"):
            self.server.lookups += 1


@contextlib.contextmanager
def serving(server):
    with server:
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        try:
            yield server
        finally:
            server.shutdown()


def web_server(address, answer):
    """Serves HTTP. `answer` takes a request, and returns a status and a body."""

    class Handler(BaseHTTPRequestHandler):
        def respond(self):
            self.rfile.read(int(self.headers.get("Content-Length", 0)))
            status, body = answer(self)
            self.send_response(status)
            self.send_header("Content-Length", len(body))
            self.end_headers()
            self.wfile.write(body.encode())

        do_GET = do_POST = respond

    return serving(ThreadingHTTPServer(address, Handler))


@pytest.fixture(scope="module", autouse=True)
def name_servers():
    """Starts both DNS servers, and yields the unresponsive one, which counts its `lookups`."""
    # Check that we're in our own network. Anywhere else, these tests could reach the host's real metadata service.
    with socket.create_server(METADATA_SERVICE):
        pass
    with (
        serving(socketserver.UDPServer(("127.0.0.2", 53), SilentNameServer)) as silent,
        serving(socketserver.UDPServer(("127.0.0.3", 53), NameServer)),
    ):
        silent.lookups = 0
        began = time.monotonic()
        assert socket.gethostbyname("store.test") == "127.0.0.1"
        assert time.monotonic() - began > 4.9, "look-ups are quick, so these tests would prove nothing"
        yield silent


def test_job_starts_keeps_its_lease_and_is_recorded(host):
    # Each connection is handled on its own thread.
    connection = threading.local()
    closed = []

    def close_if_idle(request):
        now = time.monotonic()
        if now - getattr(connection, "last_used", now) > 3:
            closed.append(request)
            raise ConnectionError
        connection.last_used = now

    with slow_link(os.environ["LEASELOCK_TEST_MINIO"], close_if_idle) as url:
        host.env["LEASELOCK_STORE"] = url.replace("127.0.0.1", "store.test")
        # The job runs for longer than its 30 s TTL.
        job = ["leaselock", "run", "--no-check", "--once", "job", "--", "sh", "-c", "sleep 35; echo ran"]
        assert host.run(*job) == "ran\n"
        assert closed, "no renewal has needed a new connection"
        assert host.run(*job) == ""


def test_burst_of_reads_leaves_no_lookups_for_a_renewal_to_wait_behind(name_servers):
    """Most reads start a new connection, but end up using the one that's already open (hazard H79)."""
    test_has_ended = threading.Event()

    def stall(request):
        if b"/stalled " in request:
            test_has_ended.wait()

    with slow_link(os.environ["LEASELOCK_TEST_MINIO"], stall) as url, contextlib.ExitStack() as stack:
        stack.callback(test_has_ended.set)
        store = leaselock.open(url.replace("127.0.0.1", "store.test"), check=False)
        objects = store.objects()
        with store.lock("reader") as guard:
            name_servers.lookups = 0
            with ThreadPoolExecutor(10) as threads:
                list(threads.map(objects.read, ["absent"] * 600))
            # A request that gets no response causes the connection pool to be replaced, so the renewal needs a lookup.
            with pytest.raises(TimeoutError):
                asyncio.run(asyncio.wait_for(objects.read_async("stalled"), 1))

            guard.renew()

    assert 16 < name_servers.lookups < 150


def test_first_job_can_check_the_store(host):
    url = os.environ["LEASELOCK_TEST_MINIO"].replace("127.0.0.1", "store.test").replace("?", "/new?")
    assert host.run("leaselock", "run", "job", "--", "echo", "ran", LEASELOCK_STORE=url) == "ran\n"


def test_job_gets_its_keys_from_a_token_service(host):
    action = "AssumeRoleWithWebIdentity"
    keys = (
        f"<{action}Response><{action}Result><Credentials>"
        "<AccessKeyId>test</AccessKeyId><SecretAccessKey>test-secret</SecretAccessKey>"
        "<SessionToken></SessionToken><Expiration>2100-01-01T00:00:00Z</Expiration>"
        f"</Credentials></{action}Result></{action}Response>"
    )
    (host.folder / "token").write_text("identity")
    url_without_keys = os.environ["LEASELOCK_TEST_MINIO"].partition("&aws_access_key_id")[0]
    with web_server(("127.0.0.1", 0), lambda _: (200, keys)) as service:
        host.env |= {
            "LEASELOCK_STORE": url_without_keys.replace("127.0.0.1", "store.test"),
            "AWS_ENDPOINT_URL_STS": f"http://sts.test:{service.server_port}",
            "AWS_ROLE_ARN": "arn:aws:iam::123456789012:role/job",
            "AWS_WEB_IDENTITY_TOKEN_FILE": "token",
        }
        assert host.run("leaselock", "run", "--no-check", "role", "--", "echo", "ran") == "ran\n"


def test_googles_metadata_service_gets_its_time_although_its_name_is_slow(host):
    logins = []

    def issue_slowly(_):
        time.sleep(1.5)
        return 200, json.dumps({"access_token": "issued", "expires_in": 3600})

    def refuse(request):
        logins.append(request.headers["Authorization"])
        return 403, ""

    with web_server(METADATA_SERVICE, issue_slowly), web_server(("127.0.0.1", 0), refuse) as store:
        url = f"gs://bucket?google_base_url=http://127.0.0.1:{store.server_port}&allow_http=true"
        host.start("leaselock", "run", "job", "--", "true", LEASELOCK_STORE=url).code()
    assert set(logins) == {"Bearer issued"}


@pytest.mark.parametrize("url", CLOUDS)
def test_silence_at_the_well_known_address_means_that_there_are_no_credentials(url, host):
    with socket.create_server(METADATA_SERVICE):
        # If leaselock waited for the metadata service, `-w` would time out and give a different exit code.
        job = host.start("leaselock", "run", "-w", "15s", "job", "--", "true", LEASELOCK_STORE=url)
        assert job.code() == 77
    assert "no credentials" in job.output() and CLOUDS[url] in job.output()
    assert ("hop limit" in job.output()) == url.startswith("s3:")

"""Lets a test on MinIO skip days in an instant.

shifted_clock.py can't shift MinIO, because Go doesn't read the time through libc. So the hosts reach it through a proxy,
which signs each request again with the real time, and shifts the dates in each response. Everything else, including the
conditions of writes and the order of listings, is MinIO's own.
"""

import contextlib
import hashlib
import hmac
import http.client
import re
import threading
import time
import uuid
from datetime import UTC, datetime, timedelta
from email.utils import format_datetime, parsedate_to_datetime
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, quote, urlsplit

from stores import S3

from checks import expect
from shifted_clock import ShiftedClock
from two_hosts import ENDPOINT, MINIO


def serve(site, respond):
    """Starts an HTTP server until the test ends, and returns its URL.

    `respond(method, path, headers, body)` returns a status, a dict of headers and a body.
    """

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"
        disable_nagle_algorithm = True

        def handle(self):
            # Tests kill clients at any moment.
            with contextlib.suppress(ConnectionError):
                super().handle()

        def answer(self):
            length = int(self.headers.get("Content-Length", 0))
            body = self.rfile.read(length)
            if len(body) < length:
                raise ConnectionError("the request is incomplete")
            status, headers, body = respond(self.command, self.path, self.headers, body)
            self.send_response_only(status)
            for name, value in ({"Content-Length": len(body)} | headers).items():
                self.send_header(name, value)
            self.end_headers()
            self.wfile.write(body)

        do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = answer

    server = site.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), Handler))
    # The store check opens more connections at once than the default backlog allows.
    server.socket.listen(256)
    threading.Thread(target=server.serve_forever, args=[0.01]).start()
    site.callback(server.shutdown)
    return f"http://127.0.0.1:{server.server_port}"


class ShiftedBucket:
    """A new bucket that shares a clock with every process started with `environment`.

    `on_write` is called with the path of each write that MinIO has applied, before the client learns of it.
    """

    def __init__(self, site, on_write):
        name = f"shifted-{uuid.uuid4().hex}"
        self.s3 = S3(name, MINIO)
        expect(self.s3.make_bucket(), 200, "the creation of a bucket")
        self.clock = ShiftedClock(site.folder / "clock")
        self.on_write = on_write
        #: The method and path of every request so far.
        self.requests = []
        #: Requests fail with 503 until there have been this many.
        self.down_until = 0
        #: The real time and the length of each skip.
        self.skips = []
        self.environment = {option.upper(): value for option, value in MINIO.items()} | self.clock.environment
        self.environment |= {"AWS_ENDPOINT": serve(site, self.forward), "LEASELOCK_STORE": f"s3://{name}/locks"}

    def now(self):
        return self.shifted(datetime.now(UTC))

    def skip(self, duration):
        """Moves the clock forward. No client may be running, or it would distrust the store's dates."""
        duration = timedelta(seconds=int(duration.total_seconds()))
        self.clock.skip(duration)
        # Dates have whole seconds, so no second may have writes from both sides of a skip.
        next_second = int(time.time()) + 1
        while (left := next_second - time.time()) > 0:
            time.sleep(left)
        self.skips.append((datetime.fromtimestamp(next_second, UTC), duration))

    def shifted(self, real):
        """Adds only the skips before `real`, so that an object keeps its date, and is older after a skip."""
        return real + sum((duration for at, duration in self.skips if at <= real), timedelta())

    def request(self, method: str, path: str, body: bytes = b"") -> bytes | None:
        """Sends the test's own request for an object of the store. Returns the response's body, or None for a 404."""
        status, body = self.s3.request(method, f"/{self.s3.bucket}/locks/{path}", body=body)
        assert status in (200, 204, 404), f"{method} {path}: {status}"
        return None if status == 404 else body

    def forward(self, method, path, headers, body):
        self.requests.append(f"{method} {path}")
        if len(self.requests) <= self.down_until:
            return 503, {}, b""

        with contextlib.closing(http.client.HTTPConnection(urlsplit(ENDPOINT).netloc)) as connection:
            connection.request(method, path, body, signed(method, path, headers, body))
            response = connection.getresponse()
            body = response.read()
        if method == "PUT" and response.status == 200:
            self.on_write(path)

        headers = {name.title(): value for name, value in response.getheaders()}
        for name in ("Connection", "Transfer-Encoding"):
            headers.pop(name, None)
        for name in headers.keys() & {"Date", "Last-Modified"}:
            headers[name] = format_datetime(self.shifted(parsedate_to_datetime(headers[name])), usegmt=True)
        return response.status, headers, re.sub(rb"(?<=<LastModified>).{19}", self.shift_listed_date, body)

    def shift_listed_date(self, match):
        return f"{self.shifted(datetime.fromisoformat(match[0].decode() + 'Z')):%FT%T}".encode()


def signed(method, target, headers, body):
    """Returns `headers` with a Signature Version 4 for the real time."""
    now = f"{datetime.now(UTC):%Y%m%dT%H%M%SZ}"
    digest = hashlib.sha256(body).hexdigest()
    headers = {name.lower(): value for name, value in headers.items() if name.lower() != "authorization"}
    headers |= {"host": urlsplit(ENDPOINT).netloc, "x-amz-date": now, "x-amz-content-sha256": digest}
    names = sorted(name for name in headers if name == "host" or name.startswith("x-amz-"))

    path, _, query = target.partition("?")
    parameters = [f"{name}={quote(value, safe='')}" for name, value in sorted(parse_qsl(query, keep_blank_values=True))]
    header_lines = [f"{name}:{headers[name]}" for name in names]
    request = "\n".join([method, path, "&".join(parameters), *header_lines, "", ";".join(names), digest])
    scope = f"{now[:8]}/{MINIO['aws_region']}/s3/aws4_request"
    text = "\n".join(["AWS4-HMAC-SHA256", now, scope, hashlib.sha256(request.encode()).hexdigest()])

    key = f"AWS4{MINIO['aws_secret_access_key']}".encode()
    for part in [*scope.split("/"), text]:
        key = hmac.digest(key, part.encode(), "sha256")
    fields = f"Credential={MINIO['aws_access_key_id']}/{scope},SignedHeaders={';'.join(names)},Signature={key.hex()}"
    return headers | {"authorization": f"AWS4-HMAC-SHA256 {fields}"}

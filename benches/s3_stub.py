"""An in-memory bucket that implements just enough of S3 for leaselock, and counts requests.

Unlike an emulator, it can be loaded with a year's worth of records in a second. It doesn't check signatures.
"""

import bisect
import collections
import contextlib
import dataclasses
import hashlib
import threading
import time
from email.utils import formatdate
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, unquote, urlsplit
from xml.sax.saxutils import escape

NAMES_PER_PAGE = 1000


@dataclasses.dataclass(frozen=True)
class Object:
    body: bytes
    metadata: dict
    modified: float

    @property
    def etag(self):
        return f'"{hashlib.md5(self.body).hexdigest()}"'


class S3Stub(ThreadingHTTPServer):
    """A context manager that serves the bucket at `url`."""

    request_queue_size = 4096

    def __init__(self):
        super().__init__(("127.0.0.1", 0), Handler)
        self.endpoint = f"http://127.0.0.1:{self.server_port}"
        credentials = "aws_access_key_id=stub&aws_secret_access_key=stub&aws_region=us-east-1"
        self.url = f"s3://bucket?aws_endpoint={self.endpoint}&aws_allow_http=true&{credentials}"
        self.lock = threading.Lock()
        self.objects, self.sorted_keys = {}, []
        #: Request counts by method. Each page of a listing counts as one "LIST".
        self.requests = collections.Counter()
        #: Total size of all request and response bodies.
        self.bytes = 0

    def __enter__(self):
        threading.Thread(target=self.serve_forever, daemon=True).start()
        return self

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()

    def reset_counts(self):
        with self.lock:
            self.requests.clear()
            self.bytes = 0

    def add_old_copies(self, model, keys):
        """Copies the object at `model` to all `keys`, with timestamps one second apart that end an hour ago."""
        with self.lock:
            start = time.time() - 3600 - len(keys)
            for number, key in enumerate(keys):
                self.objects[key] = dataclasses.replace(self.objects[model], modified=start + number)
            self.sorted_keys = sorted(self.objects)

    def page(self, query):
        prefix = query.get("prefix", "")
        after = query.get("continuation-token") or query.get("start-after", "")
        size = min(int(query.get("max-keys", NAMES_PER_PAGE)), NAMES_PER_PAGE)
        start = max(bisect.bisect_left(self.sorted_keys, prefix), bisect.bisect_right(self.sorted_keys, after))
        keys = [key for key in self.sorted_keys[start : start + size + 1] if key.startswith(prefix)]

        parts = []
        for key in keys[:size]:
            found = self.objects[key]
            modified = time.strftime("%Y-%m-%dT%H:%M:%S.000Z", time.gmtime(found.modified))
            parts.append(
                f"<Contents><Key>{escape(key)}</Key><LastModified>{modified}</LastModified>"
                f"<ETag>{found.etag}</ETag><Size>{len(found.body)}</Size></Contents>"
            )
        if len(keys) > size:
            parts.append(f"<NextContinuationToken>{escape(keys[size - 1])}</NextContinuationToken>")
        return f"<ListBucketResult>{''.join(parts)}</ListBucketResult>".encode()

    def respond(self, method, key, headers, body):
        """Handles a request for a single object, and returns the response's status, headers and body."""
        old = self.objects.get(key)
        if old is None and (method in ("GET", "HEAD") or "If-Match" in headers):
            return 404, {}, b"<Error><Code>NoSuchKey</Code></Error>"
        is_unwanted = old is not None and headers["If-None-Match"] in ("*", old.etag)
        if is_unwanted and method == "GET":
            return 304, {"ETag": old.etag}, b""
        if is_unwanted or ("If-Match" in headers and headers["If-Match"] != old.etag):
            return 412, {}, b"<Error><Code>PreconditionFailed</Code></Error>"

        if method == "PUT":
            metadata = {name: value for name, value in headers.items() if name.lower().startswith("x-amz-meta-")}
            self.objects[key] = Object(body, metadata, time.time())
            if old is None:
                bisect.insort(self.sorted_keys, key)
            return 200, {"ETag": self.objects[key].etag}, b""
        if method == "DELETE":
            if self.objects.pop(key, None):
                del self.sorted_keys[bisect.bisect_left(self.sorted_keys, key)]
            return 204, {}, b""
        return 200, {"ETag": old.etag, "Last-Modified": formatdate(old.modified, usegmt=True), **old.metadata}, old.body


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def serve(self):
        stub, target = self.server, urlsplit(self.path)
        key = unquote(target.path).removeprefix("/bucket").removeprefix("/")
        received = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        with stub.lock:
            if key:
                status, headers, body = stub.respond(self.command, key, self.headers, received)
            else:
                status, headers, body = 200, {}, stub.page(dict(parse_qsl(target.query)))
            stub.requests[self.command if key else "LIST"] += 1
            stub.bytes += len(received) + len(body)

        # The client disconnects if it no longer needs the response.
        with contextlib.suppress(ConnectionError):
            self.send_response(status)
            for name, value in {**headers, "Content-Length": len(body)}.items():
                self.send_header(name, value)
            self.end_headers()
            if self.command != "HEAD":
                self.wfile.write(body)

    do_GET = do_HEAD = do_PUT = do_DELETE = serve

    def log_message(self, *_):
        pass

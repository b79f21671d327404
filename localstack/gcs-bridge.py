#!/usr/bin/env python3
"""A proxy that adds conditional XML API writes to fake-gcs-server.

In Google Cloud Storage's XML API, a conditional write is `PUT /BUCKET/OBJECT` with
`x-goog-if-generation-match: N`. fake-gcs-server rejects plain XML uploads, and checks
preconditions only in JSON multipart uploads. The bridge therefore translates every XML
upload into

    POST /upload/storage/v1/b/BUCKET/o?uploadType=multipart[&ifGenerationMatch=N]

and responds as the XML API would: with ETag and x-goog-generation headers, or with 412.

fake-gcs-server also ignores the precondition on a `DELETE`, so the bridge compares the
generation itself, while blocking other changes to the object.

fake-gcs-server's 404 has no error code, so a client couldn't tell it from a proxy's own
404. The bridge replaces it with Google's response. Everything else is forwarded unchanged.

If you write a test for this emulator, keep three things in mind:

- A conditional read of an unchanged object returns 200 with the whole object, never 304.
- The ETag is the MD5 digest of the content. As on Google Cloud Storage, only the
  generation distinguishes two writes with identical content.
- Copies and multipart uploads don't work in the XML API.

Usage:

    gcs-bridge.py --port 4444 --upstream 127.0.0.1:4443
"""

import argparse
import http.client
import json
import re
import socket
import sys
import threading
import uuid
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import quote, unquote, urlsplit

# Headers that apply to a single connection, so a proxy must not forward them.
HOP_BY_HOP = {"connection", "keep-alive", "proxy-connection", "te", "trailer", "transfer-encoding", "upgrade"}
OBJECT = re.compile(r"^/([^/?]+)/([^?]+)$")
JSON_API = re.compile(r"^/(storage|upload|download|resumable|batch|b|_internal)/")
# Maps XML API headers to the equivalent JSON API fields.
FIELDS = {
    "content-type": "contentType",
    "cache-control": "cacheControl",
    "content-disposition": "contentDisposition",
    "content-encoding": "contentEncoding",
    "content-language": "contentLanguage",
    "x-goog-storage-class": "storageClass",
}
META = "x-goog-meta-"
IF_GENERATION = "x-goog-if-generation-match"
# Serialises PUT and DELETE requests for each object. A hash of the object's name selects the lock.
OBJECT_LOCKS = [threading.Lock() for _ in range(256)]


def text(value):
    """Re-decodes a header value as UTF-8, since http.server decoded it as Latin-1."""
    return value.encode("latin-1").decode("utf-8", "replace")


def error(status, code):
    """Builds an XML API error response."""
    return status, [("Content-Type", "application/xml")], f"<Error><Code>{code}</Code></Error>".encode()


class Upstream(http.client.HTTPConnection):
    def connect(self):
        super().connect()
        self.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)


class Bridge(BaseHTTPRequestHandler):
    # Each client connection has its own instance, thread and upstream connection.
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    wbufsize = 1 << 16  # buffer output, so that headers and body are sent together
    upstream = None

    def setup(self):
        super().setup()
        self.upstream_connection = None

    def finish(self):
        if self.upstream_connection is not None:
            self.upstream_connection.close()
        try:
            super().finish()
        except OSError:
            pass  # the client has disconnected

    def log_message(self, *_):
        pass

    def handle_expect_100(self):
        is_accepted = super().handle_expect_100()
        self.wfile.flush()
        return is_accepted

    def exchange(self, method, path, headers, body):
        """Sends a request to the upstream server and returns its response.

        Only reads are retried, and only if a reused connection was closed. A failed write has an unknown outcome, so
        the client must see the failure.
        """
        while True:
            reused = self.upstream_connection is not None
            if not reused:
                self.upstream_connection = Upstream(*self.upstream, timeout=60)
            try:
                self.upstream_connection.request(method, path, body, headers)
                answer = self.upstream_connection.getresponse()
                return answer.status, answer.getheaders(), answer.read()
            except (OSError, http.client.HTTPException):
                self.upstream_connection.close()
                self.upstream_connection = None
                if not (reused and method in ("GET", "HEAD")):
                    raise

    def answer(self, status, headers, body):
        self.send_response_only(status)
        names = set()
        for name, value in headers:
            lower = name.lower()
            if lower in HOP_BY_HOP or (lower == "content-length" and self.command != "HEAD"):
                continue
            names.add(lower)
            self.send_header(name, value)
        if "date" not in names:
            self.send_header("Date", self.date_time_string())
        if self.command != "HEAD" and status not in (204, 304):
            self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(body)

    def refuse(self, status, message):
        self.close_connection = True
        headers = [("Content-Type", "text/plain"), ("Connection", "close")]
        self.answer(status, headers, message.encode())

    def serve(self):
        if "transfer-encoding" in self.headers:
            return self.refuse(411, "the bridge needs a Content-Length\n")
        try:
            length = int(self.headers.get("content-length") or 0)
            if length < 0:
                raise ValueError
        except ValueError:
            return self.refuse(400, "bad Content-Length\n")
        body = self.rfile.read(length)
        if len(body) < length:
            self.close_connection = True
            return None
        try:
            if self.command in ("PUT", "DELETE"):
                name = unquote(urlsplit(self.path).path)
                with OBJECT_LOCKS[hash(name) % len(OBJECT_LOCKS)]:
                    answer = self.upload(body) or self.refused_delete() or self.forward(body)
            else:
                answer = self.forward(body)
            if answer[0] == 404 and not JSON_API.match(self.path):
                # An upload doesn't need the object to exist, so its 404 can only mean a missing bucket.
                answer = error(404, "NoSuchBucket" if self.command == "PUT" else "NoSuchKey")
            self.answer(*answer)
        except (OSError, http.client.HTTPException) as e:
            self.refuse(502, f"upstream: {type(e).__name__}: {e}\n")
        return None

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = do_PATCH = do_OPTIONS = serve

    def forward(self, body):
        headers = {
            name: value
            for name, value in self.headers.items()
            if name.lower() not in HOP_BY_HOP and name.lower() not in ("host", "content-length", "expect")
        }
        if body or self.command in ("PUT", "POST", "PATCH"):
            headers["Content-Length"] = str(len(body))
        return self.exchange(self.command, self.path, headers, body or None)

    def refused_delete(self):
        """Returns the error response for a delete whose precondition fails, or None for any other request."""
        expected = self.headers.get(IF_GENERATION)
        if self.command != "DELETE" or expected is None:
            return None
        status, headers, _ = self.exchange("HEAD", self.path, {}, None)
        if status != 200:
            return status, [], b""
        generation = {name.lower(): value for name, value in headers}.get("x-goog-generation")
        if generation == expected:
            return None
        return error(412, "PreconditionFailed")

    def upload(self, body):
        """Performs an XML upload through the JSON API and returns the response. Returns None for other requests."""
        at = urlsplit(self.path)
        target = OBJECT.match(at.path)
        if (
            self.command != "PUT"
            or at.query
            or not target
            or JSON_API.match(at.path)
            or "x-goog-copy-source" in self.headers
        ):
            return None
        bucket, name = unquote(target[1]), unquote(target[2])
        about = {"name": name}
        for header, field in FIELDS.items():
            if header in self.headers:
                about[field] = text(self.headers[header])
        about.setdefault("contentType", "application/octet-stream")
        metadata = {
            header.lower()[len(META) :]: text(value)
            for header, value in self.headers.items()
            if header.lower().startswith(META)
        }
        if metadata:
            about["metadata"] = metadata

        path = f"/upload/storage/v1/b/{quote(bucket, safe='')}/o?uploadType=multipart"
        expected = self.headers.get(IF_GENERATION)
        if expected is not None:
            path += f"&ifGenerationMatch={quote(expected, safe='')}"
        boundary = uuid.uuid4().hex
        parts = (
            (
                f"--{boundary}\r\nContent-Type: application/json; charset=UTF-8\r\n\r\n"
                f"{json.dumps(about)}\r\n"
                f"--{boundary}\r\nContent-Type: {about['contentType']}\r\n\r\n"
            ).encode()
            + body
            + f"\r\n--{boundary}--\r\n".encode()
        )
        headers = {"Content-Type": f"multipart/related; boundary={boundary}"}
        if "authorization" in self.headers:
            headers["Authorization"] = self.headers["authorization"]

        status, headers, answer = self.exchange("POST", path, headers, parts)
        if status != 200:
            return status, headers, answer
        made = json.loads(answer)
        headers = [
            ("ETag", '"' + made["etag"].strip('"') + '"'),  # quoted, as in GET responses
            ("x-goog-generation", made["generation"]),
            ("x-goog-metageneration", made.get("metageneration", "1")),
        ]
        return 200, headers, b""


class Server(ThreadingHTTPServer):
    daemon_threads = True
    request_queue_size = 256

    def handle_error(self, request, client_address):
        if not isinstance(sys.exc_info()[1], ConnectionError):  # the client has disconnected
            super().handle_error(request, client_address)


def main():
    arguments = argparse.ArgumentParser(description="the XML API in front of fake-gcs-server")
    arguments.add_argument("--host", default="127.0.0.1")
    arguments.add_argument("--port", type=int, required=True)
    arguments.add_argument("--upstream", required=True, metavar="HOST:PORT")
    given = arguments.parse_args()
    host, _, port = given.upstream.rpartition(":")
    Bridge.upstream = (host, int(port))
    with Server((given.host, given.port), Bridge) as server:
        server.serve_forever()


if __name__ == "__main__":
    try:
        main()
    except KeyboardInterrupt:
        pass

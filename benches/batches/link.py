"""A proxy to an S3 emulator, which delays each request and logs when it began and ended."""

import contextlib
import dataclasses
import http.client
import re
import threading
import time
from collections.abc import Iterable
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Self
from urllib.parse import unquote, urlsplit


@dataclasses.dataclass(frozen=True)
class Request:
    method: str
    path: str
    status: int
    started: float
    ended: float


def round_trips(requests: Iterable[Request]) -> int:
    """Returns the length of the longest chain of requests that don't overlap."""
    count, free_at = 0, 0.0
    for request in sorted(requests, key=lambda request: request.ended):
        if request.started >= free_at:
            count += 1
            free_at = request.ended
    return count


class Link(ThreadingHTTPServer):
    """A context manager that serves the store at `self.url`."""

    request_queue_size = 4096

    def __init__(self, url: str, delay: float) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.upstream: str = re.findall(r"aws_endpoint=http://([^&/]+)", url)[0]
        # Keep the endpoint, because a new one would repeat the store check.
        self.url = f"{url}&proxy_url=http://127.0.0.1:{self.server_port}"
        #: How many seconds a request takes, unless the emulator is slower. It's forwarded halfway through.
        self.delay = delay
        #: The requests, except for hedged copies.
        self.log: list[Request] = []

    def __enter__(self) -> Self:
        threading.Thread(target=self.serve_forever, args=[0.01], daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self.shutdown()
        self.server_close()

    def writes(self, item: str) -> list[Request]:
        """Returns the accepted writes of the records whose items start with `item`."""
        accepted = (request for request in self.log if (request.method, request.status) == ("PUT", 200))
        return [request for request in accepted if request.path.rpartition("/")[2].startswith(item)]


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: Link

    def handle(self) -> None:
        # A client disconnects if it no longer needs a response, or is killed.
        with contextlib.suppress(ConnectionError):
            with contextlib.closing(http.client.HTTPConnection(self.server.upstream)) as self.store:
                super().handle()

    def forward(self) -> None:
        link, started = self.server, time.monotonic()
        received = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        time.sleep(link.delay / 2)
        target = self.path.removeprefix(f"http://{link.upstream}")
        self.store.request(self.command, target, received or None, dict(self.headers))
        response = self.store.getresponse()
        body = response.read()
        time.sleep(max(0, started + link.delay - time.monotonic()))
        if "leaselock-hedge" not in self.headers:
            path = unquote(urlsplit(target).path)
            link.log.append(Request(self.command, path, response.status, started, time.monotonic()))

        self.send_response_only(response.status)
        for name, value in response.getheaders():
            if name.lower() == "transfer-encoding":
                self.send_header("Content-Length", str(len(body)))
            else:
                self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)

    do_GET = do_HEAD = do_PUT = do_DELETE = forward

    def log_message(self, *_: object) -> None:
        pass

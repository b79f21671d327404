"""What a function talks to in test_deadlines.py: a link to the store, and the carrier that ships its orders."""

import contextlib
import re
import socketserver
import threading
import time
from collections.abc import Callable
from typing import Literal

from slow_link import slow_link

from host import Site
from two_hosts import ENDPOINT

#: In an outage, each request either has its connection closed at once, or gets no response.
Outage = Literal["closes", "hangs"]


class Link:
    """One instance's connection to MinIO. Each request takes `latency` seconds longer.

    Use `url` as an HTTP proxy. As an endpoint, it would make each instance repeat the store check, whose result counts
    only for one endpoint.
    """

    def __init__(self, site: Site, latency: float) -> None:
        self.latency = latency
        #: The method and path of each request that we forwarded.
        self.requests: list[str] = []
        #: How many requests or responses an outage has cost.
        self.losses = 0
        self._outage: Outage | None = None
        self._length: float | None = None
        self._is_up = threading.Event()
        self._is_up.set()
        self._fatal_request: str | None = None
        self.url = site.enter_context(slow_link(ENDPOINT, self._on_request, self._on_response))
        site.callback(self.restore)

    def cut(self, outage: Outage, seconds: float | None = None) -> None:
        """Begins an outage, which lasts until `restore`, or for `seconds` from the first request that it costs."""
        self._outage, self._length = outage, seconds
        self._is_up.clear()

    def cut_after(self, request: str) -> None:
        """Begins an outage once we have forwarded `request`, so that the store applies it but can't respond."""
        self._fatal_request = request

    def restore(self) -> None:
        self._is_up.set()

    def _on_request(self, piece: bytes) -> None:
        # A request's body may arrive as a separate piece.
        if not (start := re.match(rb"([A-Z]+) http://[^/]+(\S+) HTTP", piece)):
            return
        time.sleep(self.latency)
        self._drop_in_outage()

        request = b" ".join(start.groups()).decode()
        self.requests.append(request)
        if request == self._fatal_request:
            self._fatal_request = None
            self.cut("hangs")

    def _on_response(self, _: bytes) -> None:
        self._drop_in_outage()

    def _drop_in_outage(self) -> None:
        if self._is_up.is_set():
            return
        self.losses += 1
        if length := self._length:
            self._length = None
            threading.Timer(length, self.restore).start()
        if self._outage == "hangs":
            self._is_up.wait()
        raise ConnectionError("the link is down")


class Carrier(socketserver.ThreadingTCPServer):
    """Ships each order that it's sent, even a duplicate. A client sends one line, and gets a tracking number."""

    daemon_threads = True
    request_queue_size = 64

    def __init__(self, site: Site) -> None:
        super().__init__(("127.0.0.1", 0), Shipment)
        self.address = f"127.0.0.1:{self.server_address[1]}"
        #: Every order that a function's work has started on.
        self.orders: list[str] = []
        #: Called while the work waits for our reply.
        self.during_work: Callable[[], object] = lambda: None
        #: Anything but a number makes the work raise an exception, or panic in Rust.
        self.reply = "7"
        threading.Thread(target=self.serve_forever, daemon=True).start()
        site.callback(self.server_close)
        site.callback(self.shutdown)


class Shipment(socketserver.StreamRequestHandler):
    server: Carrier

    def handle(self) -> None:
        self.server.orders.append(self.rfile.readline().decode().strip())
        self.server.during_work()
        # The work may have timed out.
        with contextlib.suppress(OSError):
            self.wfile.write(self.server.reply.encode())

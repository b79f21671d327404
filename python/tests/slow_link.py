"""A TCP proxy to an emulator, which lets a test delay or drop requests."""

import contextlib
import re
import socket
import socketserver
import threading


@contextlib.contextmanager
def slow_link(url, hold_up, on_response=lambda piece: None):
    """Yields a URL that reaches the same store through the proxy.

    `hold_up` is called with each chunk of a request before it's forwarded to the store. If it raises `ConnectionError`,
    the chunk is dropped and the connection is closed. `on_response` is called with each chunk of a response before it's
    forwarded to the client.
    """
    address = re.search(r"127\.0\.0\.1:(\d+)", url)
    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Connection) as server:
        # The store check opens more connections at once than the default listen backlog allows.
        server.socket.listen(256)
        server.daemon_threads = True
        server.store_port = int(address[1])
        server.hold_up = hold_up
        server.on_response = on_response
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        try:
            yield url.replace(address[0], f"127.0.0.1:{server.server_address[1]}")
        finally:
            server.shutdown()


class Connection(socketserver.BaseRequestHandler):
    def handle(self):
        with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", self.server.store_port)) as store:
            for side in (store, self.request):
                side.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            threading.Thread(target=self.pass_answers, args=[store], daemon=True).start()
            while data := self.request.recv(65536):
                self.server.hold_up(data)
                store.sendall(data)

    def pass_answers(self, store):
        with contextlib.suppress(OSError):
            while data := store.recv(65536):
                self.server.on_response(data)
                self.request.sendall(data)
            self.request.shutdown(socket.SHUT_RDWR)

"""An HTTP proxy on loopback that knows only CONNECT."""

import select
import socket
import socketserver
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress


class ConnectProxy(socketserver.ThreadingTCPServer):
    """Tunnels each client to the requested port on 127.0.0.1, whatever host it asks for.

    ``requests`` collects the request line and headers of each request. Tests can replace
    ``answer``, the raw response, and slow it down with ``pause``, the seconds before each byte.
    """

    daemon_threads = True

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Tunnel)
        self.address = f"127.0.0.1:{self.server_address[1]}"
        self.requests: list[str] = []
        self.answer = b"HTTP/1.1 200 Connection established\r\n\r\n"
        self.pause = 0.0


class _Tunnel(socketserver.StreamRequestHandler):
    server: ConnectProxy

    def handle(self) -> None:
        head = ""
        while (line := self.rfile.readline().decode()).strip():
            head += line
        self.server.requests.append(head)
        with suppress(OSError):
            for byte in self.server.answer:
                time.sleep(self.server.pause)
                self.connection.sendall(bytes([byte]))
            if head.startswith("CONNECT") and b" 200 " in self.server.answer:
                self._relay(int(head.split()[1].rpartition(":")[2]))

    def _relay(self, port: int) -> None:
        with socket.create_connection(("127.0.0.1", port)) as upstream:
            peers = {self.connection: upstream, upstream: self.connection}
            while True:
                for source in select.select(list(peers), [], [])[0]:
                    if not (data := source.recv(65536)):
                        return
                    peers[source].sendall(data)


@contextmanager
def running_proxy() -> Iterator[ConnectProxy]:
    """Runs a proxy in a thread."""
    with ConnectProxy() as proxy:
        threading.Thread(target=proxy.serve_forever, args=[0.01], daemon=True).start()
        try:
            yield proxy
        finally:
            proxy.shutdown()

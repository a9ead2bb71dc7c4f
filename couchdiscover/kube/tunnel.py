"""Forwards a local port to a pod whose initContainers have not ended.

kubectl refuses to forward to such a pod, because its phase is Pending. But that is where a node
waits for ``run --start-alone`` or ``adopt``, and the API server has no such rule. So we request
``pods/portforward`` ourselves, with one WebSocket for each local connection. The kubelet begins
each of its two streams with the port's number (k8s.io/kubelet, cri/streaming/portforward).
"""

import socket
import threading
from collections.abc import Callable
from contextlib import suppress
from http import HTTPStatus
from typing import Any

import websocket

from couchdiscover.kube.access import Access
from couchdiscover.kube.streams import open_streams
from couchdiscover.output.log import LOGGER

DATA = b"\0"
"""The first byte of a message with data. The other stream carries an error."""

CONNECT_SECONDS = 20.0
"""How long the API server may take to reach the pod."""

_ERRORS = (OSError, websocket.WebSocketException)


class Tunnel:
    """A local port that leads to a pod's port. A failure closes only the connection concerned."""

    def __init__(self, access: Callable[[], Access], namespace: str, pod: str, port: int) -> None:
        self._open: Callable[[], Any] = lambda: open_streams(
            access(), namespace, f"{pod}/portforward", {"ports": str(port)}, CONNECT_SECONDS
        )
        self._server = socket.create_server(("127.0.0.1", 0))
        self.local_port: int = self._server.getsockname()[1]
        self.is_forbidden = False
        """Whether the API server has refused a connection for lack of permission."""
        threading.Thread(target=self._accept, daemon=True).start()

    def close(self) -> None:
        """Stops listening. Each connection ends when its client closes it."""
        with suppress(OSError):
            self._server.shutdown(socket.SHUT_RDWR)  # wakes the thread in `accept`
        self._server.close()

    def _accept(self) -> None:
        with suppress(OSError):
            while True:
                client, _ = self._server.accept()
                client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                threading.Thread(target=self._serve, args=[client], daemon=True).start()

    def _serve(self, client: socket.socket) -> None:
        with client:
            try:
                pod = self._open()
            except _ERRORS as error:  # its text could contain the token
                status = getattr(error, "status_code", type(error).__name__)
                self.is_forbidden |= status == HTTPStatus.FORBIDDEN
                LOGGER.debug(f"Kubernetes: failed to forward a port: {status}")
                return
            pod.settimeout(None)  # each request has its own timeout
            threading.Thread(target=_receive, args=[pod, client], daemon=True).start()
            with suppress(*_ERRORS):
                while data := client.recv(65536):
                    pod.send_binary(DATA + data)
            with suppress(*_ERRORS):
                pod.abort()  # wakes the thread in `_receive`
            pod.shutdown()


def _receive(pod: Any, client: socket.socket) -> None:
    """Passes the pod's data on to the client, until the pod closes or reports an error."""
    with suppress(*_ERRORS):
        for _ in range(2):  # the port's number
            pod.recv_data()
        while (message := bytes(pod.recv_data()[1])).startswith(DATA):
            client.sendall(message[1:])
    with suppress(OSError):
        client.shutdown(socket.SHUT_RDWR)

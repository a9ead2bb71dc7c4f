"""A small HTTP/1.1 server that can also misbehave on purpose.

Tests need to see how couchdiscover handles a response that stalls or breaks off, or a connection
that is reset. So a handler returns either an ordinary ``Response``, or a ``Wire``, which describes
the exact bytes and pauses to send.

One thread accepts the connections of all listeners of a ``Loop``. Each connection then has its own
thread, so a handler may block without delaying other connections.
"""

import contextlib
import json
import selectors
import socket
import ssl
import struct
import threading
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException
from typing import Any, BinaryIO, Self
from urllib.parse import parse_qsl, unquote

import msgspec

MAX_LINE = 64 * 1024
MAX_BODY = 16 * 1024 * 1024


@dataclass(frozen=True, slots=True)
class Request:
    """An HTTP request that has been read completely."""

    method: str
    target: str
    """The path and the query, exactly as they were sent."""
    path: str
    """The percent-decoded path, without the query."""
    query: Mapping[str, str]
    headers: Mapping[str, str]
    """The headers, with their names in lower case."""
    body: bytes

    @classmethod
    def of(
        cls,
        method: str,
        target: str,
        headers: Mapping[str, str],
        body: bytes = b"",
    ) -> Self:
        """Returns a request. The names of the headers must be in lower case."""
        path, _, query = target.partition("?")
        pairs = dict(parse_qsl(query, keep_blank_values=True)) if query else {}
        return cls(method, target, unquote(path), pairs, headers, body)

    @property
    def is_write(self) -> bool:
        """Whether the request could change anything."""
        return is_write(self.method, self.target)

    def json(self) -> Any:
        """The body parsed as JSON. Raises ValueError if it is not valid."""
        return json.loads(self.body)


READS = ("/_revs_diff", "/_all_docs", "/_changes", "/_session")
"""Path suffixes for which we treat a POST as a read (CouchDB's manual, API Reference)."""


def is_write(method: str, target: str) -> bool:
    """Whether a request could change anything, by its method and its path."""
    is_query = method == "POST" and target.partition("?")[0].endswith(READS)
    return method not in ("GET", "HEAD") and not is_query


@dataclass(frozen=True, slots=True)
class Response:
    """A well-formed response. A str or bytes body is sent unchanged, any other body as JSON."""

    status: int
    body: Any = b""
    headers: Mapping[str, str] = field(default_factory=dict)
    upgrade: Callable[[socket.socket, BinaryIO], None] | None = None
    """Takes over the connection after this response. It gets the socket, and a file to read it."""

    @property
    def content(self) -> bytes:
        """The body as bytes."""
        if isinstance(self.body, bytes):
            return self.body
        if isinstance(self.body, str):
            return self.body.encode()
        return msgspec.json.encode(self.body) + b"\n"

    def encode(self) -> bytes:
        """Returns the status line, the headers and the body, as they are sent."""
        body = self.content
        headers = {"content-type": "application/json", **self.headers}
        headers["content-length"] = str(len(body))
        head = f"HTTP/1.1 {self.status} {_phrase(self.status)}\r\n"
        head += "".join(f"{name}: {value}\r\n" for name, value in headers.items())
        return head.encode("latin-1") + b"\r\n" + body


@dataclass(frozen=True, slots=True)
class Wire:
    """A deliberately broken response, after which the connection ends."""

    parts: tuple[bytes | float, ...] = ()
    """The raw bytes to send, and the pauses between them (floats, in seconds)."""
    reset: bool = False
    """Whether the connection is reset instead of being closed normally."""
    refusing: float = 0.0
    """If not 0, the server then closes all its connections and refuses new ones for this many
    seconds."""


Answer = Response | Wire
Handler = Callable[[Request], Answer]
"""Answers a request. It may block, since other requests are answered in other threads."""


def _phrase(status: int) -> str:
    try:
        return HTTPStatus(status).phrase
    except ValueError:
        return "Unknown"


def forward(request: Request, host: str, port: int) -> Answer:
    """Forwards a request to another server. If that fails, the client's connection is reset."""
    connection = HTTPConnection(host, port)
    try:
        connection.request(request.method, request.target, request.body, dict(request.headers))
        response = connection.getresponse()
        body = response.read()
    except (OSError, HTTPException):
        return Wire(reset=True)
    finally:
        connection.close()
    hop_by_hop = ("connection", "content-length", "transfer-encoding")
    headers = {n.lower(): v for n, v in response.getheaders() if n.lower() not in hop_by_hop}
    return Response(response.status, body, headers)


SERVERS: dict[tuple[str, int], "Server"] = {}
"""All listening servers of this process, by address and port."""


class Loop:
    """The servers of a sandbox, and the thread that accepts their connections."""

    def __init__(self) -> None:
        self.selector = selectors.DefaultSelector()
        self._open = True
        threading.Thread(target=self._accept, name="sandbox", daemon=True).start()

    def serve(
        self, handler: Handler, host: str, port: int = 0, tls: ssl.SSLContext | None = None
    ) -> "Server":
        """Listens on an address; port 0 means any free port. Raises OSError if that fails."""
        server = Server(self, handler, host, port, tls)
        server.open()
        return server

    def stop(self, server: "Server") -> None:
        """Stops a server and closes its connections, as if its process were killed."""
        server.close()

    def close(self) -> None:
        """Stops all servers and the thread."""
        for server in tuple(SERVERS.values()):
            if server.loop is self:
                server.close()
        self._open = False  # from now on the thread may close the selector

    def _accept(self) -> None:
        while self._open:
            for key, _ in self.selector.select(0.2):
                with contextlib.suppress(OSError):  # the listener was closed
                    connection, _ = key.fileobj.accept()  # type: ignore[union-attr]
                    threading.Thread(
                        target=key.data.handle_connection, args=(connection,), daemon=True
                    ).start()
        self.selector.close()


class Server:
    """A listener, made by ``Loop.serve``."""

    def __init__(
        self, loop: Loop, handler: Handler, host: str, port: int, tls: ssl.SSLContext | None
    ) -> None:
        self.handler = handler
        self.host, self.port = host, port
        self.loop = loop
        self._tls = tls
        self._listener: socket.socket | None = None
        self._connections: set[socket.socket] = set()
        self._wanted = False

    @property
    def is_tls(self) -> bool:
        """Whether it uses https."""
        return self._tls is not None

    def open(self) -> None:
        """Starts listening. Raises OSError if that fails."""
        self._wanted = True
        self._listen()

    def close(self) -> None:
        """Stops listening and closes every connection."""
        self._wanted = False
        self._drop()

    def _listen(self) -> None:
        family = socket.AF_INET6 if ":" in self.host else socket.AF_INET
        self._listener = socket.create_server((self.host, self.port), family=family, backlog=100)
        self.port = self._listener.getsockname()[1]
        SERVERS[self.host, self.port] = self
        self.loop.selector.register(self._listener, selectors.EVENT_READ, self)

    def _drop(self) -> None:
        if self._listener is not None:
            del SERVERS[self.host, self.port]
            self.loop.selector.unregister(self._listener)
            self._listener.close()
            self._listener = None
        for connection in tuple(self._connections):
            with contextlib.suppress(OSError):
                connection.shutdown(socket.SHUT_RDWR)

    def _refuse(self, seconds: float) -> None:
        self._drop()
        time.sleep(seconds)
        if self._wanted:
            with contextlib.suppress(OSError):
                self._listen()

    def handle_connection(self, connection: socket.socket) -> None:
        """Answers the requests of one connection."""
        self._connections.add(connection)
        refusing = 0.0
        with contextlib.suppress(OSError, ValueError), connection:
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if self._tls is not None:
                self._connections.discard(connection)
                connection = self._tls.wrap_socket(connection, server_side=True)
                self._connections.add(connection)
            with connection, connection.makefile("rb") as file:
                while (request := _read(file)) is not None:
                    answer = self.handler(request)
                    if isinstance(answer, Wire):
                        refusing = answer.refusing
                        _send_broken(connection, answer)
                        break
                    data = answer.encode()
                    if request.method == "HEAD":
                        data = data[: data.index(b"\r\n\r\n") + 4]
                    connection.sendall(data)
                    if answer.upgrade is not None:
                        answer.upgrade(connection, file)
                        break
                    if request.headers.get("connection", "").lower() == "close":
                        break
        self._connections.discard(connection)
        if refusing:
            self._refuse(refusing)


def _send_broken(connection: socket.socket, wire: Wire) -> None:
    for part in wire.parts:
        if isinstance(part, float):
            time.sleep(part)
        else:
            connection.sendall(part)
    if wire.reset:
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))


def _read(file: BinaryIO) -> Request | None:
    """Returns the next request, None at the end. Raises ValueError if it is not HTTP."""
    first = file.readline(MAX_LINE)
    if not first.strip():
        return None
    method, target, version = first.decode("latin-1").split(" ", 2)
    headers = {"connection": "close"} if version.strip() == "HTTP/1.0" else {}  # RFC 9112, 9.3
    while line := file.readline(MAX_LINE).decode("latin-1").strip():
        name, _, value = line.partition(":")
        headers[name.strip().lower()] = value.strip()
    length = int(headers.get("content-length", "0"))
    if not 0 <= length <= MAX_BODY:
        raise ValueError("The body is too large for the sandbox")
    return Request.of(method, target, headers, file.read(length))

"""Serves ``pods/exec`` over a real WebSocket (RFC 6455). A local process stands in for the pod.

All pods share this machine's files. That works because each real node has a folder of its own,
whose absolute path is in its settings.
"""

import json
import os
import shutil
import socket
import struct
import subprocess
import threading
from base64 import b64encode
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from hashlib import sha1
from typing import IO, BinaryIO
from urllib.parse import parse_qs

from couchdiscover_sandbox.http import Request, Response

PROTOCOL = "v4.channel.k8s.io"
STDIN, STDOUT, STDERR, STATUS = range(4)

_KEY_SUFFIX = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11"
_BINARY, _CLOSE = 0x82, 0x88
"""The first bytes of unfragmented messages."""

Action = Callable[[bytes], bytes | None]
"""Gets the rest of a message, and returns what to pass on instead. None changes nothing."""


def disconnect(_: bytes) -> None:
    """An action that breaks the connection."""
    raise ConnectionResetError


def truncate(_: bytes) -> None:
    """An action that ends the stream without any error."""
    raise EOFError


def corrupt(data: bytes) -> bytes:
    """An action that changes one byte."""
    return bytes([data[0] ^ 0xFF]) + data[1:]


@dataclass
class _Trap:
    pod: str | None
    stream: int
    place: int | bytes
    action: Action
    times: int

    def find(self, data: bytes, position: int) -> int:
        """Returns the place in a message that begins at ``position``, or a negative number."""
        if isinstance(self.place, bytes):
            return data.find(self.place)
        return self.place - position if self.place < position + len(data) else -1


class PodExec:
    """Runs the commands, counts their bytes, and can interfere with their streams."""

    def __init__(self) -> None:
        self.path = os.environ["PATH"]
        """Where the pods find their programs. With an empty folder, the image has no shell."""
        self.commands: list[tuple[str, Sequence[str]]] = []
        """Each command that was requested, with its pod."""
        self.carried = Counter[tuple[str, int]]()
        """How many bytes have passed, by pod and stream."""
        self._traps: list[_Trap] = []

    def at(
        self,
        place: int | bytes,
        stream: int,
        action: Action,
        *,
        pod: str | None = None,
        times: int = 1,
    ) -> None:
        """Calls ``action`` the next ``times`` that a command's stream reaches a place.

        The place is a number of bytes, or a text within one message. The stream waits meanwhile.
        """
        self._traps.append(_Trap(pod, stream, place, action, times))

    def clear(self) -> None:
        """Forgets the actions of ``at``."""
        self._traps = []

    @property
    def has_unused_actions(self) -> bool:
        """Whether some action of ``at`` has been called less often than it should."""
        return any(trap.times for trap in self._traps)

    def accept(self, request: Request, pod: str) -> Response:
        """Answers the handshake of an authorized request."""
        if PROTOCOL not in request.headers.get("sec-websocket-protocol", ""):
            return Response(400, "Upgrade request required")
        command = parse_qs(request.target.partition("?")[2], keep_blank_values=True)["command"]
        self.commands.append((pod, command))
        return handshake(request, lambda *ends: _Session(self, pod, *ends).run(command))

    def carry(self, pod: str, stream: int, source: Callable[[], bytes], sink: Action) -> None:
        """Passes one stream on until it ends. Raises OSError if the connection is to break."""
        position = 0
        with suppress(EOFError):
            while data := source():
                start, position = position, position + len(data)
                self.carried[pod, stream] += len(data)
                for trap in self._traps:
                    applies = trap.times and trap.stream == stream and trap.pod in (pod, None)
                    if applies and (index := trap.find(data, start)) >= 0:
                        trap.times -= 1
                        sink(data[:index])
                        data, start = data[index:], start + index
                        data = data if (changed := trap.action(data)) is None else changed
                sink(data)


def handshake(request: Request, serve: Callable[[socket.socket, BinaryIO], None]) -> Response:
    """Accepts a WebSocket, whose connection is then passed to ``serve``."""
    key = (request.headers["sec-websocket-key"] + _KEY_SUFFIX).encode()
    headers = {
        "upgrade": "websocket",
        "connection": "Upgrade",
        "sec-websocket-accept": b64encode(sha1(key, usedforsecurity=False).digest()).decode(),
        "sec-websocket-protocol": PROTOCOL,
    }
    return Response(101, b"", headers, serve)


class Messages:
    """The server's end of a WebSocket, whose messages begin with the number of a stream."""

    def __init__(self, connection: socket.socket, file: BinaryIO) -> None:
        self._connection, self._file = connection, file
        self._sending = threading.Lock()

    def send(self, stream: int, data: bytes) -> None:
        size = 1 + len(data)
        length = bytes([size]) if size < 126 else struct.pack("!BH", 126, size)
        with self._sending:
            self._connection.sendall(bytes([_BINARY]) + length + bytes([stream]) + data)

    def receive(self) -> bytes:
        """Returns the next data of the first stream, or nothing if the client has left."""
        read = self._file.read
        with suppress(OSError, struct.error):
            kind, size = struct.unpack("!BB", read(2))
            size &= 0x7F
            if size >= 126:
                size = int.from_bytes(read(2 if size == 126 else 8))
            mask, masked = (read(4) * size)[:size], read(size)
            if kind == _BINARY and len(masked) == size:
                data = (int.from_bytes(masked) ^ int.from_bytes(mask)).to_bytes(size)
                assert data[0] == STDIN
                return data[1:] or self.receive()
        return b""


class _Session(Messages):
    """One connection, and its process. As in a pod, only the end of its input stops the process."""

    def __init__(
        self, server: PodExec, pod: str, connection: socket.socket, file: BinaryIO
    ) -> None:
        super().__init__(connection, file)
        self._server, self._pod = server, pod

    def run(self, command: Sequence[str]) -> None:
        self.send(STDOUT, b"")  # the kubelet's sign that the streams are ready
        if not shutil.which(command[0], path=self._server.path):
            self._end(f'exec: "{command[0]}": executable file not found in $PATH: unknown')
            return
        pipe, environment = subprocess.PIPE, {"PATH": self._server.path}
        process = subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=pipe, env=environment)
        reporter = threading.Thread(target=self._report, args=[process], daemon=True)
        reporter.start()
        assert process.stdin is not None
        self._feed(process.stdin)
        reporter.join()

    def _feed(self, stdin: IO[bytes]) -> None:
        def write(data: bytes) -> None:
            with suppress(BrokenPipeError):  # the process has ended, which `_report` says
                stdin.write(data)
                stdin.flush()

        try:
            self._server.carry(self._pod, STDIN, self.receive, write)
        except OSError:
            self._disconnect()
        with suppress(BrokenPipeError):
            stdin.close()
        while self.receive():  # closing a socket with unread data would lose our last messages
            pass

    def _report(self, process: subprocess.Popen[bytes]) -> None:
        assert process.stdout is not None
        errors = threading.Thread(target=self._forward, args=[STDERR, process.stderr], daemon=True)
        errors.start()
        self._forward(STDOUT, process.stdout)
        with suppress(subprocess.TimeoutExpired):
            process.wait(1)
        if process.poll() is None:  # its output was truncated, which ends a real stream, too
            self._disconnect()
        errors.join()
        code = process.wait()
        with suppress(OSError):
            self._end(f"command terminated with non-zero exit code: {code}" if code else "")

    def _forward(self, stream: int, pipe: IO[bytes]) -> None:
        def read() -> bytes:
            return os.read(pipe.fileno(), 32 * 1024)

        with pipe:
            try:
                self._server.carry(self._pod, stream, read, lambda data: self.send(stream, data))
            except OSError:
                self._disconnect()

    def _end(self, failure: str) -> None:
        status = {"status": "Failure", "message": failure} if failure else {"status": "Success"}
        self.send(STATUS, json.dumps(status).encode())
        self._connection.sendall(struct.pack("!BBH", _CLOSE, 2, 1000))
        self._connection.shutdown(socket.SHUT_WR)

    def _disconnect(self) -> None:
        with suppress(OSError):
            self._connection.shutdown(socket.SHUT_RDWR)

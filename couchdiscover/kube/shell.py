"""Runs a script in a pod, through the API server's ``pods/exec``, as ``kubectl exec`` does.

Only ``--copy-files`` uses this module.
"""

import json
from collections.abc import Iterator, Sequence
from contextlib import suppress
from enum import IntEnum

from couchdiscover.kube.access import Access
from couchdiscover.kube.streams import open_streams

SILENCE_SECONDS = 10.0
"""How long one read or write may block. A move cannot renew its lease of 20 s meanwhile."""

COMPLAINT_LENGTH = 150
"""How many characters of a script's error output we keep for a message."""


class _Stream(IntEnum):
    STDIN, STDOUT, STDERR, STATUS = range(4)


class ShellFailure(Exception):
    """The script has failed, or the connection is broken. The text has no final period."""


class ShellRefused(ShellFailure):
    """No script can run in the pod, for example for lack of a permission."""


class Shell:
    """A running script. The constructor and all methods but ``close`` raise ShellFailure."""

    def __init__(
        self, access: Access, namespace: str, container: str, pod: str, command: Sequence[str]
    ) -> None:
        import websocket  # it takes 20 ms to load, and most moves do not need it

        self._pod, self._errors = pod, (OSError, websocket.WebSocketException)
        self._buffer, self._complaint = b"", ""
        if access.proxy:
            raise ShellRefused("the Kubernetes API is behind a proxy")
        streams = dict.fromkeys(("stdin", "stdout", "stderr"), "true")
        query = {"container": container, "command": command, **streams}
        try:
            self._socket = open_streams(access, namespace, f"{pod}/exec", query, SILENCE_SECONDS)
        except websocket.WebSocketBadStatusException as error:
            if error.status_code == 403:
                raise ShellRefused(f"we may not get and create pods/exec of {pod}") from None
            raise ShellFailure(f"pods/exec of {pod} returned status {error.status_code}") from None
        except self._errors as error:  # its text could contain the token
            raise ShellFailure(f"cannot reach pods/exec of {pod}: {type(error).__name__}") from None

    def send(self, data: bytes) -> None:
        """Writes to the script's input."""
        try:
            self._socket.send_binary(bytes([_Stream.STDIN]) + data)
        except self._errors as error:
            # If the script has ended, its last output says why. Reading raises that.
            for _ in range(10):
                self._receive()
            raise self._failure(type(error).__name__) from None

    def line(self) -> str:
        """Reads a line of the script's output, and returns it without its end."""
        while b"\n" not in self._buffer:
            self._buffer += self._receive()
        line, _, self._buffer = self._buffer.partition(b"\n")
        return line.decode(errors="replace")

    def read(self, count: int) -> Iterator[bytes]:
        """Yields exactly ``count`` bytes of the script's output, as they arrive."""
        while count:
            data = self._buffer or self._receive()
            data, self._buffer = data[:count], data[count:]
            count -= len(data)
            yield data

    def close(self) -> None:
        """Closes the connection, and with it the script's input."""
        self._socket.shutdown()

    def _receive(self) -> bytes:
        """Waits for the next message, and returns the output in it, which can be empty."""
        try:
            message = bytes(self._socket.recv_data()[1])
        except self._errors as error:
            raise self._failure(type(error).__name__) from None
        stream, data = message[:1], message[1:]
        if stream == bytes([_Stream.STDERR]):
            self._complaint = (self._complaint + data.decode(errors="replace"))[:COMPLAINT_LENGTH]
        elif stream == bytes([_Stream.STATUS]) and data:
            status = "the script has ended"
            with suppress(ValueError, KeyError, TypeError):
                status = str(json.loads(data)["message"])
            if "executable file" in status and "not found" in status:  # as runc and crun say
                raise ShellRefused(f"{self._pod} has no shell")
            raise self._failure(status)
        return data if stream == bytes([_Stream.STDOUT]) else b""

    def _failure(self, cause: str) -> ShellFailure:
        words = " ".join((self._complaint or cause[-COMPLAINT_LENGTH:]).split()).rstrip(".")
        return ShellFailure(f"{self._pod}: {words}")

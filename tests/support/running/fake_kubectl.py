"""A stand-in for ``kubectl port-forward``, modelled on kubectl 1.34 against a real cluster.

Like the real command, it exits when a connection to the pod fails. A test controls it through the
files in the folder that the environment variable FAKE_KUBECTL points to:

* ``pods.json`` contains each pod's host and port.
* If ``error`` exists, the command fails with that file's text.
* Each call appends its process ID and its arguments to ``calls``.
"""

import json
import os
import socket
import sys
import threading
from contextlib import suppress
from pathlib import Path


def copy(source: socket.socket, target: socket.socket) -> None:
    with suppress(OSError):
        while data := source.recv(65536):
            target.sendall(data)
        target.shutdown(socket.SHUT_WR)


def main() -> None:
    folder = Path(os.environ["FAKE_KUBECTL"])
    with (folder / "calls").open("a") as calls:
        calls.write(f"{json.dumps([os.getpid(), *sys.argv[1:]])}\n")
    if (folder / "error").exists():
        sys.exit((folder / "error").read_text())
    host, port = json.loads((folder / "pods.json").read_text())[sys.argv[-2].removeprefix("pod/")]
    server = socket.create_server(("127.0.0.1", 0))
    os.write(1, f"Forwarding from 127.0.0.1:{server.getsockname()[1]} -> {port}\n".encode())
    while True:
        client, _ = server.accept()
        os.write(1, b"Handling connection for 1\n")
        try:
            pod = socket.create_connection((host, port))
        except OSError:
            sys.exit("error: lost connection to pod")
        for ends in (client, pod), (pod, client):
            ends[0].setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            threading.Thread(target=copy, args=ends, daemon=True).start()


if __name__ == "__main__":
    main()

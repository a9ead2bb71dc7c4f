"""What can happen while data moves."""

import base64
import socket
import time
from collections.abc import Callable

from couchdiscover_sandbox.http import Request, Response, Wire
from couchdiscover_sandbox.testbed import Proceed
from tests.support.guard import Guard
from tests.support.sandbox import Sandbox

NO_SPACE = Response(500, {"error": "{{badmatch,{error,enospc}},\n [{couch_bt_engine,commit_data,1"})


def dies_when_copies_are_named(sandbox: Sandbox) -> None:
    """Nobody answers any more once the maps name new copies beside the old ones."""
    dead = False

    def intercept(_pod: str, request: Request, proceed: Proceed) -> Response | Wire:
        nonlocal dead
        if dead:
            return Wire(reset=True)
        dead = b'"couchdiscover": {"' in request.body and b"fill" not in request.body
        return proceed()

    sandbox.intercept = intercept


def fill_volume(sandbox: Sandbox, pod: str, is_full: Callable[[], bool]) -> Guard:
    """As measured with CouchDB 3.5.2: only writes of settings are answered."""

    def refuse(asked: str, request: Request, proceed: Proceed) -> Response | Wire:
        needs_room = (
            request.is_write and request.method != "DELETE" and "/_config/" not in request.path
        )
        if asked != pod or not needs_room or "_sync_shards" in request.path or not is_full():
            return proceed()
        return NO_SPACE if request.path.endswith("/_revs_limit") else Wire(reset=True)

    return Guard(sandbox, refuse)


def send_slowly(sandbox: Sandbox, pod: str, path: str, seconds: float) -> int:
    """Sends an attachment in ten pieces. Returns the status of the answer."""
    credentials = f"{sandbox.deployment.user}:{sandbox.deployment.password}"
    encoded = base64.b64encode(credentials.encode()).decode()
    head = f"PUT {path} HTTP/1.1\r\nHost: localhost\r\nAuthorization: Basic {encoded}\r\n"
    head += "Content-Type: text/plain\r\nContent-Length: 10\r\nConnection: close\r\n\r\n"
    with socket.create_connection(sandbox.address(pod), timeout=60) as connection:
        connection.sendall(head.encode())
        for _ in range(10):
            time.sleep(seconds / 10)
            connection.sendall(b"x")
        return int(connection.recv(4096).split()[1])

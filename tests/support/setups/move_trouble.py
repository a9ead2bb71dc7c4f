"""Simulates trouble during a move of shard copies: an outage, a full volume and a slow client."""

import base64
import socket
import time
from collections.abc import Callable

from couchdiscover_sandbox.http import Request, Response, Wire
from couchdiscover_sandbox.testbed import Proceed
from tests.support.checks.guard import Guard
from tests.support.running.processes import Result
from tests.support.running.runs import form_cluster, run
from tests.support.setups.nodes import put
from tests.support.setups.sandbox import Sandbox

NO_SPACE = Response(500, {"error": "{{badmatch,{error,enospc}},\n [{couch_bt_engine,commit_data,1"})
ERROR = Response(500, {"error": "error", "reason": "of the test"})
LEASE = "/_node/_local/_config/couchdiscover/moving"
VIEW = {"views": {"all": {"map": "function (doc) { emit(doc._id); }"}}}
WITHOUT_COOKIES = {
    "authentication_handlers": "{chttpd_auth, default_authentication_handler}, "
    "{couch_httpd_auth, default_authentication_handler}"
}
"""The section ``chttpd`` or ``httpd`` of nodes that accept no session cookies. Since 3.5.3, each
section ignores the handler of the other's module."""

Matches = Callable[[Request], object]


def with_databases(sandbox: Sandbox, *names: str) -> Sandbox:
    """Returns two nodes with tiny databases. If the sandbox had one node, the second lacks them."""
    form_cluster(sandbox)
    for name in names:
        put(sandbox, "couchdb-0", f"/{name}?q=1")
        put(sandbox, "couchdb-0", f"/{name}/first", {})
    sandbox.scale(2)
    return form_cluster(sandbox)


def answer_with(sandbox: Sandbox, answer: Response | Wire, matches: Matches) -> list[Request]:
    """Gives this answer to all matching requests, and collects them in the returned list."""
    answered = list[Request]()

    def respond(_pod: str, request: Request, proceed: Proceed) -> Response | Wire:
        if not matches(request):
            return proceed()
        answered.append(request)
        return answer

    sandbox.intercept = respond
    return answered


def act_once(sandbox: Sandbox, is_due: Matches, act: Callable[[], object]) -> list[Request]:
    """Acts before the first request at which it is due. The result is empty until then."""
    done = list[Request]()

    def look(_pod: str, request: Request, proceed: Proceed) -> Response | Wire:
        if not done and is_due(request):
            done.append(request)
            act()
        return proceed()

    sandbox.intercept = look
    return done


def kill_when(sandbox: Sandbox, is_due: Matches, *words: str, timeout: str = "45s") -> Result:
    """Runs a command whose requests all fail from the first one at which that is due."""
    lost = answer_with(sandbox, Wire(reset=True), lambda request: lost or is_due(request))
    ended = run(sandbox, *words, f"--timeout={timeout}")
    sandbox.intercept = None
    assert lost
    return ended


def interrupt_when_named(sandbox: Sandbox, *words: str, timeout: str = "30s") -> None:
    """Runs a command that ends as in ``dies_when_copies_are_named``."""
    dies_when_copies_are_named(sandbox)
    run(sandbox, *words, f"--timeout={timeout}").expect(4)
    sandbox.intercept = None


def dies_when_copies_are_named(sandbox: Sandbox) -> None:
    """Interrupts a move once a shard map lists a new copy beside the old one.

    After that write, every request to a node or to Kubernetes fails with a connection reset.
    """
    dead = False

    def intercept(_pod: str, request: Request, proceed: Proceed) -> Response | Wire:
        nonlocal dead
        if dead:
            return Wire(reset=True)
        dead = b'"couchdiscover": {"' in request.body and b"fill" not in request.body
        return proceed()

    sandbox.intercept = intercept


def fill_volume(sandbox: Sandbox, pod: str, is_full: Callable[[], bool]) -> Guard:
    """Makes a pod behave as if its volume were full whenever ``is_full`` returns True.

    As measured with CouchDB 3.5.2, most writes then get no response, while a write of
    ``_revs_limit`` gets an ``enospc`` error. Configuration changes, DELETE and ``_sync_shards`` are
    let through.
    """

    def refuse(asked: str, request: Request, proceed: Proceed) -> Response | Wire:
        needs_room = (
            request.is_write and request.method != "DELETE" and "/_config/" not in request.path
        )
        if asked != pod or not needs_room or "_sync_shards" in request.path or not is_full():
            return proceed()
        return NO_SPACE if request.path.endswith("/_revs_limit") else Wire(reset=True)

    return Guard(sandbox, refuse)


def send_slowly(sandbox: Sandbox, pod: str, path: str, seconds: float) -> int:
    """Uploads an attachment in ten pieces over ``seconds``, and returns the response's status."""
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

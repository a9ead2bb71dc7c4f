"""Runs the real command inside the test's process, with simulated time and without sockets.

The command spends much of its time waiting for CouchDB, and its threads make the order of requests
unpredictable. To make tests fast and repeatable, we pass it a ``Runtime`` in which sleeping only
advances the sandbox's clock, concurrent work runs sequentially, and an HTTP request is a direct
call of the simulated server.
"""

import io
import math
import os
import socket
import tempfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, redirect_stderr, redirect_stdout
from functools import partial
from http.client import HTTPException, HTTPResponse
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch
from urllib.parse import urlsplit

import requests

# The program imports these commands on first use. If that happened while a test had patched a
# constant, the module would keep the patched value for all later tests, so we import them now.
import couchdiscover.commands.adopt.command
import couchdiscover.commands.scale.command  # noqa: F401
from couchdiscover.cli.main import exit_code
from couchdiscover.couch import reader
from couchdiscover.couch.catalog import CATALOG
from couchdiscover.net.deadline import Clock
from couchdiscover.net.runtime import Runtime
from couchdiscover_sandbox.http import SERVERS, Request, Response, Wire
from tests.support.running.processes import Result, check_output
from tests.support.setups.sandbox import Sandbox

STARTING = 0.4
"""Simulated seconds that pass before each command, to imitate the startup of a real process."""

_getaddrinfo = socket.getaddrinfo

folder = tempfile.TemporaryDirectory(prefix="couchdiscover-test-")
"""The command's HOME. It also contains the termination message."""


def run_here(sandbox: Sandbox, words: Sequence[str], environment: Mapping[str, str]) -> Result:
    """Runs the command to its end, and returns the result."""
    termination = Path(folder.name, "termination")
    termination.unlink(missing_ok=True)
    defaults = {
        "PATH": os.environ["PATH"],
        "HOME": folder.name,
        "COUCHDISCOVER_LOG_LEVEL": "DEBUG",
        "COUCHDISCOVER_OUTPUT": "json",
        "COUCHDISCOVER_TERMINATION_LOG": str(termination),
    }
    out, err = io.StringIO(), io.StringIO()
    sandbox.network.skip(STARTING)
    variables = patch.dict(os.environ, {**defaults, **environment}, clear=True)
    runtime = Runtime(
        Clock(sandbox.network), partial(_concurrently, sandbox), partial(exchange, sandbox)
    )
    time, dns = sandbox.network.simulated(), patch("socket.getaddrinfo", resolve)
    with time, dns, variables, redirect_stdout(out), redirect_stderr(err):
        code = exit_code(words, runtime)
    message = termination.read_text(encoding="utf-8") if termination.exists() else ""
    return check_output(Result(code, out.getvalue(), err.getvalue(), message))


@contextmanager
def forgetting_databases() -> Iterator[None]:
    """Restores the process-wide catalog of database names on exit, as if the process had ended.

    Otherwise each lookup of ``_users`` would search the databases of all earlier tests, and a long
    session would get slower and slower.
    """
    try:
        with patch.multiple(CATALOG, _slots=CATALOG._slots[:], _used=CATALOG._used):
            yield
    finally:
        reader._known_files.clear()  # this cache refers to the removed catalog numbers


def resolve(host: str, *arguments: Any, **options: Any) -> Any:
    """Like ``getaddrinfo``, but fails at once for names that end in ``.svc`` or ``.local``.

    The machine's DNS server can take seconds to reject such a name.
    """
    if host.endswith((".svc", ".local")):
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
    return _getaddrinfo(host, *arguments, **options)


def _concurrently(
    sandbox: Sandbox, items: Sequence[Any], work: Callable[[Any], Any], seconds: float
) -> list[Any]:
    """Replaces ``for_each`` in ``net/workers.py`` with a version that needs no threads.

    The items run one after the other, but the clock is rewound for each, so that all start at the
    same simulated time. An item that takes longer than ``seconds`` has the result None.
    """
    clock = sandbox.network
    start = latest = clock.monotonic()
    results = list[Any]()
    for item in items:
        clock.moment = start
        result = work(item)
        results.append(result if clock.monotonic() <= start + seconds else None)
        latest = max(latest, min(clock.monotonic(), start + seconds))
    clock.moment = latest
    return results


def exchange(
    sandbox: Sandbox, request: requests.PreparedRequest, seconds: float
) -> requests.Response:
    """Sends a request to a server of the sandbox. Raises the same exceptions as ``requests``."""
    url = urlsplit(str(request.url))
    host = str(url.hostname)
    server = SERVERS.get((host, url.port or 80))
    if server is None and not host.replace(".", "").isdigit() and ":" not in host:
        raise requests.ConnectionError from socket.gaierror(-2, "Name or service not known")
    if server is None:
        raise requests.ConnectionError from ConnectionRefusedError(111, "Connection refused")
    body = request.body or b""
    data = body.encode() if isinstance(body, str) else bytes(body)
    headers = {name.lower(): str(value) for name, value in request.headers.items()}
    headers.setdefault("host", url.netloc)
    sandbox_request = Request.of(str(request.method), str(request.path_url), headers, data)
    network = sandbox.network
    network.until = network.now() + seconds
    try:
        answer = server.handler(sandbox_request)
        if isinstance(answer, Wire):
            answer = _broken(sandbox, answer, str(request.method))
    except TimeoutError:
        raise requests.ReadTimeout from None
    finally:
        network.until = math.inf
    return convert_answer(request, answer)


def _broken(sandbox: Sandbox, wire: Wire, method: str) -> Response:
    """Parses the raw bytes of a possibly malformed response, as an HTTP client would.

    Raises ``requests.ConnectionError`` if the response is empty, truncated or not HTTP.
    """
    for part in wire.parts:
        if isinstance(part, float):
            sandbox.network.sleep(part)
    data = b"".join(part for part in wire.parts if isinstance(part, bytes))
    if not data:
        raise requests.ConnectionError from ConnectionResetError(104, "Connection reset by peer")
    sock: Any = SimpleNamespace(makefile=lambda _mode: io.BytesIO(data))
    parsed = HTTPResponse(sock, method=method)
    try:
        parsed.begin()
        return Response(parsed.status, parsed.read(), dict(parsed.getheaders()))
    except HTTPException as error:
        raise requests.ConnectionError from error


def convert_answer(request: requests.PreparedRequest, answer: Response) -> requests.Response:
    """Converts an answer of the sandbox to one of ``requests``."""
    response = requests.Response()
    response.status_code = answer.status
    for name, value in {"content-type": "application/json", **answer.headers}.items():
        response.headers[name] = value
    response._content = b"" if request.method == "HEAD" else answer.content
    response.request, response.url = request, str(request.url)
    response.raw = SimpleNamespace(release_conn=lambda: None)
    return response

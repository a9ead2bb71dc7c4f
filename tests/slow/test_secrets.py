"""Guards against a secret reaching the output by way of a server's response.

The servers in this test echo everything that they receive.
"""

import base64
import json
from urllib.parse import quote, quote_plus

import pytest

from couchdiscover_sandbox.http import Response
from couchdiscover_sandbox.testbed import API
from tests.support.checks.guard import Guard
from tests.support.running.runs import form_cluster, run

TOKEN = "marked.api-token_of/the+proof"


def encoded_secrets(sandbox):
    """Yields all secrets, in each encoding that requests use."""
    deployment = sandbox.deployment
    credentials = f"{deployment.user}:{deployment.password}"
    secrets = {TOKEN, deployment.password, deployment.cookie or TOKEN, credentials}
    for pod in sandbox.pods:
        node = sandbox.node(pod)
        secrets |= {node.config.secret or TOKEN, *node.config.admins.values()}
    for secret in secrets:
        data = secret.encode()
        yield from (secret, quote(secret), quote(secret, safe=""), quote_plus(secret))
        yield from (repr(data)[2:-1], json.dumps(secret)[1:-1], data.decode("latin-1"))
        yield base64.b64encode(data).decode().rstrip("=")


@pytest.mark.in_ci
@pytest.mark.parametrize(
    ("failing", "status", "log_format", "filler"),
    [
        ("reads", 401, "text", 0),
        ("reads", 500, "json", 190),
        ("writes", 401, "json", 190),
        ("writes", 500, "text", 190),
        ("writes", 500, "json", 0),
    ],
)
def test_no_secret_is_printed_when_a_server_echoes_the_request(
    make_sandbox, failing, status, log_format, filler
):
    """Long error texts are truncated, which must not leave a part of a secret visible."""
    sandbox = make_sandbox(3, token=TOKEN)
    form_cluster(sandbox)
    sandbox.restart("couchdb-1")

    def repeat(pod, request, proceed):
        if request.is_write is (failing == "reads"):
            return proceed()
        headers = " ".join(f"{name}: {value}" for name, value in request.headers.items())
        text = "." * filler + f"{headers} {request.target} {request.body.decode(errors='replace')}"
        body = {"error": text, "reason": text, "kind": "Status", "message": text, "code": status}
        return Response(status, body, {"www-authenticate": headers} if pod != API else {})

    Guard(sandbox, repeat)
    ended = run(sandbox, "--timeout=8s", COUCHDISCOVER_LOG_FORMAT=log_format)
    assert ended.code == (5 if (failing, status) == ("reads", 401) else 4), ended.err
    for text in (ended.out, ended.err, ended.termination):
        assert [secret for secret in encoded_secrets(sandbox) if secret in text] == []

"""Guards against harm or a false success when servers send broken responses.

The tests corrupt the responses of CouchDB and Kubernetes in many ways, in random situations.
"""

import json
import random
from collections.abc import Callable

import pytest

from couchdiscover_sandbox.http import Request, Response, Wire
from couchdiscover_sandbox.testbed import API, Proceed
from tests.support.checks.guard import Answer, Guard, random_for
from tests.support.running.runs import form_cluster, run
from tests.support.setups.situations import SITUATIONS, way_out

pytestmark = pytest.mark.random

Fault = Callable[[str, Request, Proceed], Answer]


def instead(answer):
    """Gives this answer, and the request has no effect."""
    return lambda *_: answer


def afterwards(answer):
    """Gives this answer after the request has had its effect."""

    def refusal(pod, request, proceed):
        proceed()
        return answer

    return refusal


def error(status, name, **headers):
    return Response(status, {"error": name, "reason": "of the test", "code": status}, headers)


def truncate(pod, request, proceed):
    """Closes the connection before the end of the answer."""
    answer = proceed()
    return Wire((answer.encode()[:-9],)) if isinstance(answer, Response) else answer


ODD_TEXTS = ["", "\n", "x" * 5000, "\ud800", "\x1b[31m"]
ODD_VALUES = [None, True, -1, 1e308, [], {}, [[None]], *ODD_TEXTS]


def replace_value(pod, request, proceed):
    """Replaces a random value in the answer by an odd one."""
    answer = proceed()
    if not isinstance(answer, Response):
        return answer
    body = json.loads(answer.encode().partition(b"\r\n\r\n")[2] or b"null")
    value = body
    while isinstance(value, dict | list) and value:
        keys = [*value] if isinstance(value, dict) else [*range(len(value))]
        key = random.choice(keys)
        if not value[key] or not isinstance(value[key], dict | list) or random.random() < 0.3:
            value[key] = random.choice(ODD_VALUES)
            break
        value = value[key]
    return Response(answer.status, json.dumps(body).encode())


FAULTS: dict[str, Fault] = {
    "reset": instead(Wire(reset=True)),
    "reset after": afterwards(Wire(reset=True)),
    "closed after": afterwards(Wire()),
    "refused for a while": instead(Wire(reset=True, refusing=0.4)),
    "no answer": instead(Wire((60.0,))),
    "truncated": truncate,
    "odd value": replace_value,
    "500 after": afterwards(error(500, "internal_server_error")),
    "502": instead(Response(502, "<html>Bad Gateway</html>", {"content-type": "text/html"})),
    "429": instead(error(429, "too_many_requests", **{"retry-after": "1"})),
    "401": instead(error(401, "unauthorized")),
    "404": instead(error(404, "not_found")),
    "409": instead(error(409, "conflict")),
    "redirect": instead(Response(307, b"", {"location": "/"})),
    "{}": instead(Response(200, b"{}")),
    "[]": instead(Response(200, b"[]")),
    "null": instead(Response(200, b"null")),
    "empty": instead(Response(200)),
    "no UTF-8": instead(Response(200, b'{"name": "\xff\xfe\x00"}')),
    "no HTTP": instead(Wire((b"220 smtp.example.org ESMTP\r\n",))),
}


def fresh(make):
    yield make(3)


def complete(make):
    yield form_cluster(make(3))


SCENARIOS = [
    fresh,
    complete,
    *(situation.scenario for situation in SITUATIONS if not situation.differs),
]


def assert_success_is_true(sandbox, command):
    """Asserts that ``check`` with valid answers agrees. Only ``run`` needs no Ready pod."""
    check = run(sandbox, "check")
    errors = {key for key, level in check.problems.items() if level == "error"}
    if command == "run" and errors == {"pod_not_ready"}:
        check.expect(3)
    else:
        assert check.code == 0, "the success was false"


@pytest.mark.parametrize("name", FAULTS)
def test_no_harm_and_no_false_success(make_sandbox, name):
    """In a random situation, one, some or all answers of a server are broken."""
    chance = random_for(name, 0)
    random.seed(random_for("values", name).random())
    scenario = chance.choice(SCENARIOS if chance.random() < 0.7 else [fresh])(make_sandbox)
    sandbox = next(scenario)
    server = chance.choice([*sandbox.pods, API, "any"])
    first, length = chance.choice([1, chance.randint(1, 40)]), chance.choice([1, 3, 1000])
    count = 0

    def break_answers(pod, request, proceed):
        nonlocal count
        count += server in (pod, "any")
        if server in (pod, "any") and first <= count < first + length:
            return FAULTS[name](pod, request, proceed)
        return intercept(pod, request, proceed) if intercept else proceed()

    own_pod, intercept = chance.choice([None, *sandbox.pods]), sandbox.intercept
    for command in ("check", "run"):
        guard = Guard(sandbox, break_answers)
        ended = run(sandbox, command, "--timeout=20s", pod=own_pod if command == "run" else None)
        assert guard.harmful == []
        assert command == "run" or not ended.written
        if (first, length) == (1, 1000) and name != "odd value":
            assert server not in ended.written, "none of its answers was valid"
        sandbox.intercept = intercept
        if ended.code == 0 and (command == "check" or own_pod is None):
            assert_success_is_true(sandbox, command)
        count = 0
    way_out(scenario, sandbox)


@pytest.mark.parametrize("draw", range(5))
def test_odd_kubernetes_objects_cause_no_traceback_or_harmful_write(make_sandbox, draw):
    """The ``run`` helper itself fails the test if the command prints a traceback."""
    random.seed(random_for("objects", draw).random())
    sandbox = make_sandbox(2)

    def change_objects(pod, request, proceed):
        return replace_value(pod, request, proceed) if pod == API else proceed()

    guard = Guard(sandbox, change_objects)
    for own_pod in (None, "couchdb-1"):
        run(sandbox, "run", "--timeout=3s", pod=own_pod)
    assert guard.harmful == []

"""A wrong password on a laptop. CouchDB counts its failed logins for the pod's own address, so a
lockout would also fail the probes of all pods."""

from collections import Counter
from pathlib import Path

import pytest
import requests

from couchdiscover_sandbox.http import Request, Response
from tests.support.laptop import Laptop
from tests.support.nodes import Make, intercept
from tests.support.runs import form_cluster
from tests.support.sandbox import Sandbox
from tests.support.situations import configure
from tests.support.waiting import wait_until

WRONG = {"COUCHDB_USER": "admin", "COUCHDB_PASSWORD": "of-another-cluster"}
COMMANDS = [
    "run",
    "scale --replicas=2",
    *(
        pytest.param(command, marks=pytest.mark.slow)
        for command in (
            *("plan", "check", "check --wait", "adopt", "rebalance", "drain --replicas=2"),
            *("drain --cancel", "scale --replicas=4", "scale --phase=after"),
        )
    ),
]


@pytest.fixture
def laptop(tmp_path: Path) -> Laptop:
    return Laptop.with_kubectl(tmp_path)


def most_failed_logins(sandbox: Sandbox) -> int:
    """Returns the number for the node that has refused most."""
    refusing = Counter(sent.pod for sent in sandbox.requests() if sent.status in (401, 403))
    return max(refusing.values(), default=0)


@pytest.mark.parametrize("is_rolling_out", [False, True])
@pytest.mark.parametrize("command", COMMANDS)
def test_a_command_costs_one_failed_login(
    make_sandbox: Make, laptop: Laptop, command: str, is_rolling_out: bool
) -> None:
    sandbox = form_cluster(make_sandbox(3))
    sandbox.set_rollout(is_running=is_rolling_out)
    ended = laptop.start(sandbox, *command.split(), COUCHDISCOVER_TIMEOUT="4s", **WRONG).wait()
    assert "Name or password is incorrect" in ended.json["message"]
    assert ended.code == 5 or is_rolling_out  # then the command waits for the new pods
    assert most_failed_logins(sandbox) == 1


def test_the_parts_of_a_command_remember_the_former_password(
    make_sandbox: Make, laptop: Laptop
) -> None:
    """The Secret has changed, and no pod has restarted yet."""
    sandbox = form_cluster(make_sandbox(3))
    former = sandbox.deployment.password
    ended = laptop.start(
        sandbox, "scale", "--replicas=3", COUCHDB_FORMER_PASSWORD=former, **WRONG
    ).wait()
    ended.expect(0)
    assert most_failed_logins(sandbox) == 1


@pytest.mark.parametrize(("password", "code", "failed"), [("the-new-one", 0, 1), ("wrong", 5, 2)])
def test_a_rollout_brings_a_new_password(
    make_sandbox: Make, laptop: Laptop, password: str, code: int, failed: int
) -> None:
    """The new pods keep their addresses, so only the end of the rollout shows that they are new."""
    sandbox = form_cluster(make_sandbox(2))
    sandbox.rotate(password="the-new-one")
    sandbox.set_rollout(is_running=True)
    running = laptop.start(sandbox, "run", COUCHDB_USER="admin", COUCHDB_PASSWORD=password)
    wait_until(lambda: sum(sent.status == 401 for sent in sandbox.requests()) == 2)
    for pod in sandbox.pods:
        sandbox.restart(pod)
    sandbox.set_rollout(is_running=False)
    running.wait().expect(code)
    assert most_failed_logins(sandbox) == failed


def test_a_starting_node_may_refuse_the_right_password(
    make_sandbox: Make, laptop: Laptop, monkeypatch: pytest.MonkeyPatch
) -> None:
    sandbox, refused = make_sandbox(2), list[Request]()
    monkeypatch.setattr(sandbox, "is_ready", lambda pod: pod != "couchdb-1")
    sandbox.publish()

    def refuse_once(pod: str, request: Request) -> Response | None:
        if pod != "couchdb-1" or refused or "authorization" not in request.headers:
            return None
        refused.append(request)
        body = {"error": "unauthorized", "reason": "Name or password is incorrect."}
        return Response(401, body, {"server": "CouchDB/3.5.2"})

    intercept(sandbox, refuse_once)
    laptop.start(sandbox, "run").wait().expect(0)
    assert refused


@pytest.mark.slow
def test_probes_that_log_in_keep_working(real_sandbox: Make, laptop: Laptop) -> None:
    """With require_valid_user, both probes of the official chart log in from 127.0.0.1."""
    sandbox = form_cluster(real_sandbox(2))
    configure(sandbox, sandbox.pods, "chttpd/require_valid_user", "true")
    login = sandbox.deployment.user, sandbox.deployment.password
    urls = ["http://{}:{}/_up".format(*sandbox.address(pod)) for pod in sandbox.pods]
    for command in ("run", "check --wait", "scale --replicas=2", "rebalance"):
        laptop.start(sandbox, *command.split(), **WRONG).wait().expect(5)
        with requests.Session() as probe:
            probe.trust_env = False
            statuses = [probe.get(url, auth=login, timeout=20).status_code for url in urls]
        assert statuses == [200, 200], command
    laptop.start(sandbox, "run").wait().expect(0)

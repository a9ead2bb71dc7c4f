"""The Job that creates the Secret and the UUID. It could replace a password, or print one."""

import re
from base64 import b64decode
from typing import Any

import pytest

from couchdiscover.credentials import main
from couchdiscover.net.runtime import Runtime
from couchdiscover_sandbox.http import Answer, Handler, Request, Wire
from tests.support.examples import container, documents, find
from tests.support.jobs import play_module
from tests.support.nodes import Make
from tests.support.sandbox import Sandbox
from tests.support.scaling import put_claim

OF_THE_CHART = {"SECRET_NAME": "db", "UUID_CONFIG_MAP": "uuid", "CLAIM_PREFIX": "data-couchdb"}


def create(sandbox: Sandbox, **variables: str) -> int:
    return main({"KUBECONFIG": str(sandbox.kubeconfig), **OF_THE_CHART, **variables}, Runtime())


def stored(sandbox: Sandbox, secret: str = "db", uuid: str = "uuid") -> list[Any]:
    objects = ("Secret", secret), ("ConfigMap", uuid)
    return [sandbox.api.get(kind, "default", name)["data"] for kind, name in objects]


def test_the_example_creates_all_keys_once(make_sandbox: Make) -> None:
    sandbox, name = make_sandbox(0, statefulset="other"), "Job/couchdb-credentials"
    objects = {str(found).partition(":")[2]: found.content for found in documents("credentials")}
    code, log = play_module(sandbox, objects, name)
    assert code == 0, log
    secret, uuid = stored(sandbox, "couchdb-admin", "couchdb-uuid")
    assert re.match(r"\[couchdb\]\nuuid = [0-9a-f]{32}\n", uuid["uuid.ini"])
    values = {b64decode(value).decode() for value in secret.values()} - {"admin"}
    assert (len(values), any(value in log for value in values)) == (3, False)
    couchdb = container(find("job", "StatefulSet")["spec"]["template"], "couchdb")
    sources = [entry.get("valueFrom", {}).get("secretKeyRef") for entry in couchdb["env"]]
    assert {source["key"] for source in sources if source} == set(secret)

    assert play_module(sandbox, objects, name)[0] == 0
    assert stored(sandbox, "couchdb-admin", "couchdb-uuid") == [secret, uuid]


@pytest.mark.proof
def test_lost_answers_change_nothing(make_sandbox: Make) -> None:
    sandbox, seen = make_sandbox(0), set[tuple[str, str]]()

    def lose_first_answer(request: Request, handle: Handler) -> Answer:
        answer, key = handle(request), (request.method, request.path)
        is_first = key not in seen
        seen.add(key)
        return Wire(reset=True) if is_first else answer

    sandbox.api.intercept = lose_first_answer
    assert create(sandbox) == 0
    assert [request.status for request in sandbox.api.requests].count(201) == 2


def test_a_lost_secret_is_not_replaced(
    make_sandbox: Make, capsys: pytest.CaptureFixture[str]
) -> None:
    sandbox = make_sandbox(0)
    put_claim(sandbox, "couchdb-extra-0")  # of another StatefulSet
    assert create(sandbox) == 0
    secret = sandbox.api.get("Secret", "default", "db")
    put_claim(sandbox, "couchdb-0")
    sandbox.api.remove("Secret", "default", "db")
    assert create(sandbox) == 6
    assert "Secret db is missing, but data-couchdb-0 could have data" in capsys.readouterr().err
    sandbox.api.put(secret)
    assert (create(sandbox), stored(sandbox)[0]) == (0, secret["data"])


def test_unread_claims_are_not_taken_for_none(make_sandbox: Make) -> None:
    sandbox = make_sandbox(0)
    sandbox.api.forbid("list", "persistentvolumeclaims")
    assert create(sandbox) == 5
    assert {request.method for request in sandbox.api.requests} == {"GET"}


def test_the_uuid_is_created_in_any_case(
    make_sandbox: Make, capsys: pytest.CaptureFixture[str]
) -> None:
    sandbox = make_sandbox(0)
    put_claim(sandbox, "couchdb-0")
    sandbox.api.forbid("*", "secrets")
    assert create(sandbox, SECRET_NAME="") == 0
    assert "ConfigMap uuid was missing, but volumes exist" in capsys.readouterr().err


def test_a_secret_that_helm_would_delete(make_sandbox: Make) -> None:
    """The official chart has rendered it, and the parent chart no longer does."""
    sandbox, annotations = make_sandbox(0), {"meta.helm.sh/release-name": "db"}
    for code in (6, 0):
        sandbox.api.put({"kind": "Secret", "metadata": {"name": "db", "annotations": annotations}})
        assert create(sandbox) == code
        annotations["helm.sh/resource-policy"] = "keep"


def test_without_variables(make_sandbox: Make) -> None:
    assert create(make_sandbox(0), SECRET_NAME="", UUID_CONFIG_MAP="") == 2

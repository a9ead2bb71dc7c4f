"""Guards against the credentials Job replacing a password or printing one.

The Job creates the Secret and the UUID. It must create them only once, even if responses are lost,
and must neither change a user's own Secret nor replace a lost one.
"""

import re
from base64 import b64decode

import pytest

from couchdiscover.credentials import job as credentials
from couchdiscover.credentials.job import main
from couchdiscover.net.runtime import Runtime
from couchdiscover_sandbox.http import Response, Wire
from tests.support.manifests.examples import container, documents, find
from tests.support.manifests.jobs import play_module
from tests.support.setups.scaling import put_claim

OF_THE_CHART = {"SECRET_NAME": "db", "UUID_CONFIG_MAP": "uuid", "CLAIM_PREFIX": "data-couchdb"}
ALL_KEYS = {f"COUCHDB_{key}": "YQ==" for key in ("USER", "PASSWORD", "SECRET", "ERLANG_COOKIE")}
EXAMPLE = {str(found).partition(":")[2]: found.content for found in documents("credentials")}
JOB = "Job/couchdb-credentials"


def create(sandbox, **variables):
    return main({"KUBECONFIG": str(sandbox.kubeconfig), **OF_THE_CHART, **variables}, Runtime())


def stored(sandbox, secret="db", uuid="uuid"):
    objects = ("Secret", secret), ("ConfigMap", uuid)
    return [sandbox.api.get(kind, "default", name)["data"] for kind, name in objects]


def test_the_example_creates_all_keys_once(make_sandbox):
    sandbox = make_sandbox(0, statefulset="other")
    sandbox.api.put({**EXAMPLE[JOB]})
    code, log = play_module(sandbox, EXAMPLE, JOB)
    assert code == 0, log
    secret, uuid = stored(sandbox, "couchdb-admin", "couchdb-uuid")
    assert re.match(r"\[couchdb\]\nuuid = [0-9a-f]{32}\n", uuid["uuid.ini"])
    values = {b64decode(value).decode() for value in secret.values()} - {"admin"}
    assert len(values) == 3
    assert [value for value in values if value in log] == []
    couchdb = container(find("job", "StatefulSet")["spec"]["template"], "couchdb")
    sources = [entry.get("valueFrom", {}).get("secretKeyRef") for entry in couchdb["env"]]
    assert {source["key"] for source in sources if source} == set(secret)

    assert play_module(sandbox, EXAMPLE, JOB)[0] == 0
    assert stored(sandbox, "couchdb-admin", "couchdb-uuid") == [secret, uuid]


@pytest.mark.slow
@pytest.mark.in_ci
def test_lost_answers_change_nothing(make_sandbox):
    sandbox, seen = make_sandbox(0), set[tuple[str, str]]()

    def lose_first_answer(request, handle):
        answer, key = handle(request), (request.method, request.path)
        is_first = key not in seen
        seen.add(key)
        return Wire(reset=True) if is_first else answer

    sandbox.api.intercept = lose_first_answer
    assert create(sandbox) == 0
    assert [request.status for request in sandbox.api.requests].count(201) == 2


def test_a_lost_secret_is_not_replaced(make_sandbox, capsys):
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


def test_unread_pvcs_are_not_taken_for_none(make_sandbox):
    sandbox = make_sandbox(0)
    sandbox.api.forbid("list", "persistentvolumeclaims")
    assert create(sandbox) == 5
    assert {request.method for request in sandbox.api.requests} == {"GET"}


def test_the_uuid_is_created_in_any_case(make_sandbox, capsys):
    sandbox = make_sandbox(0)
    put_claim(sandbox, "couchdb-0")
    sandbox.api.forbid("*", "secrets")
    assert create(sandbox, SECRET_NAME="") == 0
    assert "ConfigMap uuid was missing, but volumes exist" in capsys.readouterr().err


def test_a_secret_that_helm_would_delete(make_sandbox):
    """The official chart has rendered it, and the parent chart no longer does."""
    sandbox, annotations = make_sandbox(0), {"meta.helm.sh/release-name": "db"}
    for code in (6, 0):
        metadata = {"name": "db", "annotations": annotations}
        sandbox.api.put({"kind": "Secret", "metadata": metadata, "data": ALL_KEYS})
        assert create(sandbox) == code
        annotations["helm.sh/resource-policy"] = "keep"


@pytest.mark.parametrize(("created_at", "code"), [("11:59", 0), ("11:00", 6)])
def test_the_example_notices_a_lost_secret(make_sandbox, created_at, code):
    """One ``kubectl apply`` also creates the pods, whose PVCs can be bound before the Job runs."""
    sandbox = make_sandbox(0, statefulset="other")
    job = {"name": "couchdb-credentials", "creationTimestamp": "2026-01-01T12:00:00Z"}
    pvc = {"name": "data-couchdb-0", "creationTimestamp": f"2026-01-01T{created_at}:00Z"}
    sandbox.api.put({**EXAMPLE[JOB], "metadata": job})
    sandbox.api.put({"kind": "PersistentVolumeClaim", "metadata": pvc})
    ended, log = play_module(sandbox, EXAMPLE, JOB)
    assert ended == code, log
    assert ("Secret couchdb-admin is missing" in log) is bool(code)


def test_the_users_secret_is_awaited_and_never_changed(make_sandbox, capsys, monkeypatch):
    sandbox, own = make_sandbox(0), {"EXISTING_SECRET": "mine", "EXISTING_KEYS": "login,password"}
    secret = {"kind": "Secret", "metadata": {"name": "mine"}}
    with monkeypatch.context() as patch:
        patch.setattr(credentials, "SECRET_SECONDS", 0.3)
        assert create(sandbox, **own) == 2
        log = capsys.readouterr().err
        assert re.search("Secret mine does not exist.*set secretComesLater to true", log)
        sandbox.api.put({**secret, "data": {"login": "YQ==", "password": ""}})
        assert create(sandbox, **own) == 2
        assert "has no value for these keys: password." in capsys.readouterr().err
    assert {request.method for request in sandbox.api.requests} == {"GET"}

    def fill_later(request, handle):
        answer = handle(request)
        if request.path.endswith("/mine"):
            sandbox.api.put({**secret, "data": {"login": "YQ==", "password": "Yg=="}})
        return answer

    sandbox.api.intercept = fill_later
    assert create(sandbox, **own, USER_KEY="", PASSWORD_KEY="") == 0
    assert stored(sandbox)[0].keys() == {"COUCHDB_SECRET", "COUCHDB_ERLANG_COOKIE"}
    assert create(sandbox) == 2  # the pods would need two more keys there


@pytest.mark.parametrize(
    ("status", "code", "reason"), [(404, 2, "Secret mine does not exist"), (403, 5, "Forbidden")]
)
def test_a_request_that_the_deadline_cuts_short_does_not_hide_the_reason(
    make_sandbox, capsys, monkeypatch, status, code, reason
):
    sandbox, answers = make_sandbox(0), iter([Response(status, {})])
    sandbox.api.intercept = lambda _request, _handle: next(answers, Wire((5.0,)))
    monkeypatch.setattr(credentials, "SECRET_SECONDS", 1.0)
    assert create(sandbox, EXISTING_SECRET="mine", EXISTING_KEYS="password") == code
    assert reason in capsys.readouterr().err.splitlines()[-1]


def test_a_release_of_the_official_chart(make_sandbox, capsys):
    sandbox, chart = make_sandbox(0), {"STATEFULSET": "couchdb", "RELEASE": "db", "SECRET_NAME": ""}
    assert create(sandbox, **chart) == 6
    assert "StatefulSet couchdb is not from this chart" in capsys.readouterr().err
    sandbox.api.remove("StatefulSet", "default", "couchdb")
    old = {"name": "database-storage-db-couchdb-0", "labels": {"release": "db"}}
    sandbox.api.put({"kind": "PersistentVolumeClaim", "metadata": old})
    assert create(sandbox, **chart) == 6
    assert "database-storage-db-couchdb-0" in capsys.readouterr().err
    assert {request.method for request in sandbox.api.requests} == {"GET"}
    assert create(sandbox, **chart | {"RELEASE": "other"}) == 0
    put_claim(sandbox, "couchdb-0")  # a copy of the old volume
    assert create(sandbox, **chart) == 0


def test_the_job_exits_with_2_if_no_secret_or_config_map_is_named(make_sandbox):
    assert create(make_sandbox(0), SECRET_NAME="", UUID_CONFIG_MAP="") == 2

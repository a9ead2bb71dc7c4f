"""``check`` calls a pod drained only if nothing is left for ``drain`` to move or to save.

An operator who reads "drained" will remove the pod, so saying it too early could lose documents.
"""

import pytest

from couchdiscover_sandbox.couchdb.documents import Document
from tests.support.checks.advice import advised, assert_readable, stored_documents, succeed
from tests.support.running.runs import run
from tests.support.setups.move_trouble import dies_when_copies_are_named
from tests.support.setups.nodes import ask
from tests.support.setups.scaling import put_claim, with_data
from tests.support.setups.situations import make_cluster, pass_time

pytestmark = [pytest.mark.slow, pytest.mark.in_ci]


REPEAT = "To continue, repeat `couchdiscover drain`"


def test_a_pod_is_called_drained_while_that_is_confirmed_and_the_advice_removes_it(make_sandbox):
    sandbox = make_cluster(make_sandbox, 4)
    for pod in sandbox.pods:
        put_claim(sandbox, pod)
    documents = stored_documents(sandbox)
    assert run(sandbox, "drain", "--replicas=3").expect(0).json["nodes"][3]["status"] == "drained"
    sandbox.stop("couchdb-1")
    ended = run(sandbox, "check")
    assert ended.json["nodes"][3]["status"] == "no copies"
    assert "Pods are drained" not in ended.out
    sandbox.start("couchdb-1")
    pass_time(sandbox)
    ended = advised(sandbox, "check", 0, "run `couchdiscover scale --replicas 3`")
    assert ended.json["nodes"][3]["status"] == "drained"
    assert REPEAT not in ended.out
    succeed(sandbox, "scale --replicas 3")
    assert "drain_active" not in run(sandbox, "check").problems
    assert_readable(sandbox, documents)


def test_no_scale_down_is_advised_if_it_would_remove_another_pod(make_sandbox):
    sandbox = make_cluster(make_sandbox, 4)
    succeed(sandbox, "drain --pod=couchdb-1")
    advised(sandbox, "check", 0, "data: couchdb-1. Do not scale down: that removes couchdb-3.")


def test_a_drain_that_ended_before_its_restart_must_be_repeated(make_sandbox):
    sandbox = make_cluster(make_sandbox, 4)
    usual = sandbox.intercept
    dies_when_copies_are_named(sandbox)
    assert run(sandbox, "drain", "--replicas=3", "--timeout=10s").code
    sandbox.intercept = usual
    pass_time(sandbox)
    assert REPEAT in run(sandbox, "check").out


def test_a_pod_is_not_drained_while_only_its_old_file_has_a_document(make_sandbox):
    sandbox = make_cluster(make_sandbox, 4)
    succeed(sandbox, "drain --replicas=3")
    shards = sandbox.node("couchdb-3").volume.shards
    file = next(file for path, file in shards.items() if "/orders." in path)
    file.put(Document.of("late", f"1-{'a' * 32}", {}))
    assert REPEAT in run(sandbox, "check").out


@pytest.mark.parametrize("has_lost_volume", [False, True])
def test_a_drained_member_without_a_pod_does_not_disturb_a_starting_pod(
    make_sandbox, has_lost_volume
):
    """The replicas were lowered, but no Job has removed the member yet."""
    sandbox = with_data(make_sandbox, 4)
    succeed(sandbox, "drain --replicas=3")
    sandbox.scale(3)
    pass_time(sandbox, 600)
    uuid = ask(sandbox, "couchdb-0", "/")["uuid"]
    sandbox.replace("couchdb-2", data=not has_lost_volume)
    assert "couchdb-3" not in str(run(sandbox, pod="couchdb-2").expect(0).json["warnings"])
    assert ask(sandbox, "couchdb-2", "/")["uuid"] == uuid
    succeed(sandbox, "check --wait")

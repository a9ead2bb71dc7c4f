"""``scale --phase``, which Helm runs as hooks before and after an upgrade.

A hook that fails stops the upgrade. These tests guard against a hook that blocks an upgrade which
would repair the cluster, and against one that lets Helm remove a pod that still stores data.
"""

import pytest

from couchdiscover.commands.scale.plan import SAFE_PROBE, is_rollback
from couchdiscover_sandbox.http import Response
from couchdiscover_sandbox.testbed import API
from tests.support.running.runs import form_cluster, run
from tests.support.setups.move_trouble import act_once
from tests.support.setups.nodes import intercept
from tests.support.setups.scaling import put_claim
from tests.support.setups.storage import Storage

BEFORE, AFTER = ("scale", "--phase=before"), ("scale", "--phase=after")


@pytest.mark.parametrize("replicas", [3, 4])
def test_an_upgrade_may_repair_nodes_that_are_down(make_sandbox, replicas):
    sandbox = make_sandbox(3, running=False)
    words = (*BEFORE, f"--replicas={replicas}", "--couchdb-version=3.5.2.1")
    assert run(sandbox, *words).last_line.endswith("keeps all of its pods.")
    sandbox.api.remove("Secret", "default", "couchdb-admin")
    ended = run(sandbox, *words).expect(0, requests=[])
    assert "were not cancelled" in str(ended.json["warnings"])
    sandbox.api.remove("StatefulSet", "default", "couchdb")
    assert run(sandbox, *BEFORE, "--replicas=1").code == 0


def test_a_statefulset_that_cannot_be_read_is_not_missing(make_sandbox):
    sandbox = make_sandbox(3)
    sandbox.api.forbid("get", "statefulsets")
    assert run(sandbox, *BEFORE, "--replicas=1").code == 5


def test_only_the_first_hook_refuses_zero_replicas(make_sandbox):
    """The upgrade that sets 0 replicas could also set ``whenScaled: Delete``."""
    assert run(make_sandbox(3), *BEFORE, "--replicas=0").code == 6
    assert run(make_sandbox(0), *AFTER).code == 0


@pytest.mark.slow
def test_only_the_first_hook_cancels_a_drain(make_sandbox):
    """The second hook of an earlier upgrade can run after the first hook of the next one."""
    sandbox = form_cluster(make_sandbox(3))
    sandbox.scale(5)
    form_cluster(sandbox)
    assert run(sandbox, *BEFORE, "--replicas=3").code == 0
    assert "safe" not in run(sandbox, *BEFORE, "--replicas=3", "--dry-run").last_line
    late = run(sandbox, *AFTER).expect(0, steps=[])
    assert "because of a drain: couchdb-3, couchdb-4" in str(late.json["warnings"])
    assert run(sandbox, *BEFORE, "--replicas=5", "--keep-drains").steps == []
    for size, pod in ((4, "couchdb-3"), (5, "couchdb-4")):
        run(sandbox, *BEFORE, f"--replicas={size}").expect(0, steps=[f"uncordon_node {pod}"])


def with_drained_pod(make):
    sandbox = form_cluster(make(3))
    sandbox.scale(4)
    run(form_cluster(sandbox), *BEFORE, "--replicas=3").expect(0, "unused PVCs: data-couchdb-3.")
    return sandbox


@pytest.mark.slow
def test_a_cancel_that_must_wait_does_not_stop_the_upgrade(make_sandbox):
    sandbox = with_drained_pod(make_sandbox)
    sandbox.stop("couchdb-3")
    ended = run(sandbox, *BEFORE, "--replicas=4").expect(0)
    assert "were not cancelled" in str(ended.json["warnings"])


@pytest.mark.slow
def test_the_second_hook_waits_until_the_pods_are_gone(make_sandbox):
    sandbox = with_drained_pod(make_sandbox)
    sandbox.edit_statefulset("spec", replicas=3)
    sandbox.set_phase("couchdb-3", "terminating")
    run(sandbox, *AFTER, "--timeout=3s").expect(4, "couchdb-3 to be deleted")


def test_a_single_node_gets_no_more_pods(make_sandbox):
    """The new pods would wait for the first node to lose its ``single_node`` setting.

    But Kubernetes updates the first pod only after the new pods are Ready.
    """
    sandbox = form_cluster(make_sandbox(1, ini={"couchdb": {"single_node": "true"}}))
    for words in (BEFORE, ("scale",)):
        run(sandbox, *words, "--replicas=3").expect(6, reason="single_node_configured")
    assert sandbox.replicas == 1
    assert run(sandbox, *BEFORE, "--replicas=1").code == 0
    sandbox.stop("couchdb-0")  # the upgrade could be its repair
    assert run(sandbox, *BEFORE, "--replicas=3").code == 0


# --- old PVCs ---


@pytest.mark.slow
def test_which_old_pvcs_may_return(make_sandbox):
    """couchdb-3 was removed as it should be. Its PVC is still there."""
    sandbox = with_drained_pod(make_sandbox)
    sandbox.scale_with_claims(3)
    assert run(sandbox, *AFTER).code == 0
    run(sandbox, *BEFORE, "--replicas=5").expect(6, "old volumes: data-couchdb-3.")
    assert run(sandbox, *BEFORE, "--replicas=5", "--reuse-claims").code == 0
    sandbox.edit_statefulset("metadata", annotations={SAFE_PROBE: "true"})
    assert run(sandbox, *BEFORE, "--replicas=4").code == 0
    sandbox.edit_statefulset("metadata", annotations={})
    put_claim(sandbox, "couchdb-3", "Pending")
    assert run(sandbox, *BEFORE, "--replicas=4").code == 0
    sandbox.scale_with_claims(2)  # couchdb-2 is still a member
    assert run(sandbox, *BEFORE, "--replicas=3").code == 0
    sandbox.scale_with_claims(0)
    assert run(sandbox, *BEFORE, "--replicas=3").json["warnings"] == []
    smaller = run(sandbox, *BEFORE, "--replicas=2").expect(0)
    assert "PVCs: data-couchdb-2." in smaller.json["warnings"][0]


# --- the name of the StatefulSet ---


@pytest.mark.parametrize(
    ("metadata", "release", "code"),
    [
        ({"annotations": {"meta.helm.sh/release-name": "db"}}, "db", 2),
        ({"labels": {"release": "db"}}, "db", 2),
        ({"labels": {"app.kubernetes.io/instance": "db"}}, "db", 2),
        ({"labels": {"release": "other"}}, "db", 0),
        ({"labels": {"release": "other"}}, "", 2),
    ],
)
def test_couchdb_runs_under_another_name(make_sandbox, metadata, release, code):
    sandbox = make_sandbox(4, running=False)
    sandbox.edit_statefulset("metadata", **metadata)
    words = (*BEFORE, "--replicas=3", "--statefulset=db-couchdb")
    ended = run(sandbox, *words, COUCHDISCOVER_RELEASE=release).expect(code)
    assert ("StatefulSet couchdb, not in db-couchdb" in ended.last_line) == bool(code)
    sandbox.api.forbid("list", "statefulsets")
    assert run(sandbox, *words, COUCHDISCOVER_RELEASE=release).code == 5


def test_a_first_installation_beside_a_longer_name(make_sandbox):
    sandbox = make_sandbox(4, statefulset="my-db-couchdb", running=False)
    for pod in sandbox.pods:
        put_claim(sandbox, pod)
    words = (*BEFORE, "--replicas=3", "--statefulset=db-couchdb")
    assert run(sandbox, *words, COUCHDISCOVER_RELEASE="db").code == 0


def test_the_name_is_that_of_another_release(make_sandbox):
    sandbox = make_sandbox(4, running=False)
    own = sandbox.api.get("StatefulSet", "default", "couchdb")
    sandbox.api.put({**own, "metadata": {"name": "shop", "labels": {"release": "db"}}})
    assert run(sandbox, *BEFORE, "--replicas=3", COUCHDISCOVER_RELEASE="db").code == 2


# --- rollbacks of CouchDB ---


def test_unusual_tags():
    assert is_rollback("registry:3.3/couchdb", "3.3.3")
    assert not is_rollback("notes:v2.0.0", "v2.1.0")
    assert is_rollback("notes:2.1.0", "3.3.3"), "the tag of an application hides no rollback"
    assert is_rollback("notes:3.3.0", "3.3.3", stated="3.5.2")
    assert not is_rollback("notes:9", "3.3.3", stated="3.3.1")


OLD_TAGS = ["3.3", "3.3.2", "3.3.3", "3.3.3@sha256:0f", "3.3.3-debian-12-r5", "3.3.3-ubi"]
OLD_TAGS += ["v3.3.3", "v3.3.3-sqs-v2.1.1"]  # budibase/couchdb
NEW_TAGS = ["latest", "3", "3-nouveau", "3.4", "3.4.3", "3.5", "3.5.1", "3.5.2.1", "3.5.1-nouveau"]
NEW_TAGS += ["3.5.1@sha256:0f", "3.4.3-debian-12-r7", "v3.5.1"]


@pytest.mark.parametrize("name", ["couchdb", "apache/couchdb", "registry:5000/bitnami/couchdb"])
def test_the_tags_of_real_images(name):
    tags = [*OLD_TAGS, *NEW_TAGS]
    found = {(old, new) for old in tags for new in tags if is_rollback(f"{name}:{old}", new)}
    assert found == {(present, coming) for present in NEW_TAGS for coming in OLD_TAGS}
    for image in (name, f"{name}@sha256:0f"):
        assert [tag for tag in tags if is_rollback(image, tag)] == OLD_TAGS


def test_a_rollback_that_would_hide_documents(make_sandbox):
    rollback = (*BEFORE, "--replicas=2", "--couchdb-version=3.3.3")
    run(make_sandbox(2), *rollback).expect(6, reason="release_rolled_back", written=set())


def test_a_new_statefulset_must_include_the_last_pod_with_a_volume(make_sandbox):
    sandbox = make_sandbox(5)
    sandbox.api.remove("StatefulSet", "default", "couchdb")
    for pod in sandbox.pods:
        put_claim(sandbox, pod, "Pending" if pod == "couchdb-3" else "Bound")
    other = {"name": "data-other-couchdb-7", "labels": {"release": "other"}}
    sandbox.api.put({"kind": "PersistentVolumeClaim", "metadata": other})
    ended = run(sandbox, *BEFORE, "--replicas=4", COUCHDISCOVER_RELEASE="db")
    ended.expect(6, ": data-couchdb-4. Use 5 replicas")
    assert run(sandbox, *BEFORE, "--replicas=5", COUCHDISCOVER_RELEASE="db").code == 0


@pytest.mark.parametrize(("name", "code"), [("typo", 3), ("couchdb", 4)])
def test_a_dry_run_does_not_wait_for_kubernetes(make_sandbox, name, code):
    sandbox = make_sandbox(3)
    if code == 4:
        intercept(sandbox, lambda pod, _: Response(503, {}) if pod == API else None)
    started = sandbox.network.now()
    run(sandbox, "scale", "--replicas=5", "--dry-run", f"--statefulset={name}").expect(code)
    assert sandbox.network.now() - started < 40  # simulated time


def test_an_upgrade_while_a_pod_is_down_gets_a_warning(make_sandbox):
    sandbox = form_cluster(make_sandbox(3))
    sandbox.stop("couchdb-0")
    ended = run(sandbox, "scale", "--phase=before", "--replicas=3").expect(0)
    assert "a rollout would stop another one: couchdb-0" in str(ended.json["warnings"])


@pytest.mark.parametrize(
    ("down", "template", "strategy", "code"),
    [
        ([0], "new", "RollingUpdate", 6),
        ([1], "new", "RollingUpdate", 6),
        ([0], "present", "RollingUpdate", 0),
        ([0], "new", "OnDelete", 0),
        ([2], "new", "RollingUpdate", 0),
        ([1, 2], "new", "RollingUpdate", 0),
        ([0, 1, 2], "new", "RollingUpdate", 0),
    ],
)
def test_a_rollout_is_refused_if_it_would_stop_a_pod_while_another_is_down(
    make_sandbox, down, template, strategy, code
):
    sandbox = form_cluster(make_sandbox(3))
    for ordinal in down:
        sandbox.stop(f"couchdb-{ordinal}")
    sandbox.edit_statefulset("metadata", annotations={"couchdiscover/pod-template": "present"})
    sandbox.edit_statefulset(
        "spec", podManagementPolicy="Parallel", updateStrategy={"type": strategy}
    )
    run(sandbox, *BEFORE, "--replicas=3", COUCHDISCOVER_POD_TEMPLATE=template).expect(code)


def test_a_rollout_waits_for_a_pod_that_comes_back(make_sandbox):
    sandbox = form_cluster(make_sandbox(3))
    sandbox.edit_statefulset("spec", podManagementPolicy="Parallel")
    sandbox.stop("couchdb-0")
    back_at = sandbox.network.now() + 30
    act_once(sandbox, lambda _: sandbox.network.now() > back_at, lambda: sandbox.start("couchdb-0"))
    ended = run(sandbox, *BEFORE, "--replicas=3", COUCHDISCOVER_POD_TEMPLATE="new").expect(0)
    assert "a rollout would stop another one" in ended.err


def test_the_first_hook_refuses_while_a_pvc_is_being_deleted(make_sandbox):
    sandbox = form_cluster(make_sandbox(3))
    Storage(sandbox).delete_pvc("data-couchdb-1")
    run(sandbox, *BEFORE, "--replicas=3").expect(6, "#rescue-deleted-pvcs", reason="pvc_deleted")


def test_a_member_that_has_just_been_removed_is_no_problem(make_sandbox):
    """A removal can reach a node between our reading of its members and that of their documents.

    The member then looks as if it had never been drained. This failed a hook on a real cluster.
    """
    sandbox = make_sandbox(3)  # its setup was never finished, because couchdb-3 did not start
    for number in (1, 2, 3):
        name = sandbox.node("couchdb-0").name.replace("couchdb-0", f"couchdb-{number}")
        document = {"decom": True} if number == 3 else {}
        sandbox.ask("couchdb-0", "PUT", f"/_node/_local/_nodes/{name}", document)
    sandbox.network.skip(60)
    outdated, removed_at = sandbox.ask("couchdb-1", "GET", "/_membership"), list[float]()

    def lag(pod, request):
        if request.method == "DELETE" and "/_nodes/" in request.path:
            removed_at.append(sandbox.network.now())
        is_recent = removed_at and sandbox.network.now() - removed_at[0] < 3
        if is_recent and (pod, request.path) == ("couchdb-1", "/_membership"):
            sandbox.network.skip(1)
            return Response(200, outdated)
        return None

    intercept(sandbox, lag)
    run(sandbox, *AFTER).expect(0)
    assert removed_at

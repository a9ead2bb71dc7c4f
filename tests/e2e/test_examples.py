"""Guards against examples that do not work on a real Kubernetes cluster.

The examples go through a first installation, scaling, and the replacement and restart of pods.
"""

import json
import re
import subprocess
import time

import pytest
import yaml

from tests.support.cluster.kubectl import (
    IMAGES,
    job_statefulset_patch,
    json_output,
    overlay,
    patch,
    statefulset_patch,
)

NAMED = {"apiVersion": "any", "metadata": {"name": "any"}}
"""Fields that kustomize demands of a patch. Its target matters instead."""


@pytest.mark.parametrize("order", ["Parallel", "OrderedReady"])
def test_the_job_after_each_change(namespace, order):
    namespace.apply("job", job_statefulset_patch(order))  # pods and Job wait for the credentials
    first = namespace.wait_for_job("couchdiscover")
    first.expect(0)
    namespace.wait_for_rollout()
    namespace.assert_ready(3)

    again = namespace.run_job(job_statefulset_patch(order))
    assert again.succeeded, again.message
    assert again.steps == []

    larger = namespace.run_job(job_statefulset_patch(order, 4))
    assert larger.succeeded
    assert all(step.endswith(" couchdb-3") for step in larger.steps)
    namespace.assert_ready(4)

    namespace.replace("couchdb-1")
    assert namespace.run_job(job_statefulset_patch(order, 4)).succeeded
    namespace.assert_ready(4)

    namespace.restart()
    healed = namespace.run_job(job_statefulset_patch(order, 4))
    assert healed.succeeded
    assert {step.split()[0] for step in healed.steps} == {"sync_settings"}
    assert len(namespace.shared_settings()) == 1
    namespace.assert_ready(4)

    namespace.scale(3)
    once = patch("Job", ("replace", "/spec/backoffLimit", 0), name="couchdiscover")
    smaller = namespace.run_job(job_statefulset_patch(order), once)
    smaller.expect(3)
    assert smaller.result["reason"] == "members_stale"
    assert "couchdb-3" in smaller.message

    namespace.remove_member("couchdb-3")
    assert namespace.run_job(job_statefulset_patch(order)).succeeded
    namespace.assert_ready(3)
    returned = namespace.run_job(job_statefulset_patch(order, 4))  # with its old volume
    assert returned.succeeded
    namespace.assert_ready(4)


def test_data_is_moved_when_the_statefulset_is_resized(namespace):
    namespace.create_credentials()
    assert namespace.run_job(statefulset_patch("Parallel")).succeeded
    assert namespace.ask("couchdb-0", "/orders?q=4", "PUT")["ok"]
    assert namespace.run_job(statefulset_patch("Parallel", 5)).succeeded

    assert namespace.couchdiscover("rebalance")["exit_code"] == 0
    assert all(namespace.count_copies(pod) for pod in namespace.pods())

    assert namespace.couchdiscover("drain", "--replicas=3")["exit_code"] == 0
    shard_map = str(namespace.ask("couchdb-0", "/orders/_shards"))
    assert "couchdb-3" not in shard_map
    assert "couchdb-4" not in shard_map

    namespace.scale(3)
    assert namespace.run_job(
        example="ci", name="couchdiscover-check"
    ).succeeded  # it must not fail now
    smaller = namespace.run_job(statefulset_patch("Parallel"))
    assert {step.split()[0] for step in smaller.steps} == {"remove_old_name"}
    namespace.assert_ready(3)
    assert namespace.ask("couchdb-0", "/orders")["doc_count"] == 0

    # couchdb-3 returns with its old volume, and gets no requests until its node has joined.
    namespace.kubectl("scale", "statefulset/couchdb", "--replicas=4")
    namespace.kubectl("wait", "--for=jsonpath={.status.phase}=Running", "pod/couchdb-3")
    time.sleep(30)
    (status,) = namespace.get("pod", "couchdb-3")["status"]["containerStatuses"]
    assert (status["ready"], status["restartCount"]) == (False, 0)
    assert namespace.run_job(statefulset_patch("Parallel", 4)).succeeded
    namespace.wait_for_rollout()
    namespace.assert_ready(4)


def test_a_wrong_password_fails_the_job_at_once(namespace):
    namespace.create_credentials()
    wrong = {"name": "COUCHDB_PASSWORD", "value": "wrong"}
    container = "/spec/template/spec/containers/0"
    variable = patch("Job", ("replace", f"{container}/env/1", wrong), name="couchdiscover")
    run = namespace.run_job(statefulset_patch("Parallel"), variable)
    run.expect(5)
    assert run.result["reason"] == "credentials_refused"


@pytest.mark.parametrize("order", ["Parallel", "OrderedReady"])
@pytest.mark.parametrize("example", ["initcontainer", "poststart"])
def test_pods_that_join_by_themselves(namespace, example, order):
    namespace.create_credentials()
    namespace.apply(example, statefulset_patch(order))
    namespace.wait_for_rollout()
    namespace.assert_ready(3)
    assert namespace.restarts() == {}

    namespace.scale(4)
    namespace.assert_ready(4)

    for pod in ("couchdb-3", "couchdb-0"):
        namespace.replace(pod)
        namespace.assert_ready(4)

    namespace.restart()
    namespace.assert_ready(4)
    assert len(namespace.shared_settings()) == 1

    namespace.scale(3)
    namespace.remove_member("couchdb-3")
    namespace.assert_ready(3)
    namespace.scale(4)  # with its old volume
    namespace.assert_ready(4)
    assert namespace.restarts() == {}


def test_the_hooks_output_is_in_the_log(namespace):
    namespace.create_credentials()
    namespace.apply("poststart", statefulset_patch("Parallel", 1))
    namespace.wait_for_rollout()
    assert "couchdb-0" in namespace.kubectl("logs", "couchdb-0")
    status = json.dumps(namespace.get("pod", "couchdb-0")["status"])
    assert "couchdiscover run" not in status


def test_an_application_waits_and_the_smoke_test_passes(namespace):
    namespace.create_credentials()
    namespace.apply("app")
    namespace.apply("job", statefulset_patch("Parallel"))
    namespace.wait_for_rollout("deployment/app")
    namespace.assert_ready(3)
    run = namespace.run_job(example="ci", name="couchdiscover-check")
    run.expect(0)


def test_the_cron_job_repairs_the_cluster(namespace):
    namespace.create_credentials()
    namespace.apply("initcontainer", statefulset_patch("Parallel"))
    namespace.wait_for_rollout()
    namespace.apply("cronjob")
    kill = "(sleep 1; kill 1) >/dev/null 2>&1 &"  # so that the exec ends before the container
    namespace.kubectl("exec", "couchdb-1", "--container=couchdb", "--", "bash", "-c", kill)
    deadline = time.monotonic() + 120
    while namespace.restarts() != {"couchdb-1/couchdb": 1}:
        assert time.monotonic() < deadline
        time.sleep(1)
    namespace.kubectl("wait", "--for=condition=Ready", "pod/couchdb-1", "--timeout=120s")
    namespace.kubectl("create", "job", "now", "--from=cronjob/couchdiscover")
    assert namespace.wait_for_job("now").succeeded
    namespace.assert_ready(3)
    assert len(namespace.shared_settings()) == 1


def test_volumes_in_another_namespace(namespace, other_namespace):
    """The volumes themselves are moved, because not every cluster has snapshots."""
    namespace.create_credentials()
    assert namespace.run_job(statefulset_patch("Parallel")).succeeded
    assert namespace.ask("couchdb-0", "/orders", "PUT")["ok"]
    namespace.scale(0)
    for pvc in namespace.get("persistentvolumeclaims")["items"]:
        name, spec = pvc["metadata"]["name"], pvc["spec"]
        volume = f"persistentvolume/{spec['volumeName']}"
        keep = {"spec": {"persistentVolumeReclaimPolicy": "Retain"}}
        namespace.kubectl("patch", volume, f"--patch={json.dumps(keep)}")
        namespace.kubectl("delete", "persistentvolumeclaim", name)
        namespace.kubectl("patch", volume, '--patch={"spec": {"claimRef": null}}')
        content = {
            "apiVersion": "v1",
            "kind": "PersistentVolumeClaim",
            "metadata": {"name": name},
            "spec": spec,
        }
        other_namespace.kubectl("apply", "--filename=-", text=json.dumps(content))
    unused = [
        {"target": {"kind": kind}, "operations": {"$patch": "delete", "kind": kind, **NAMED}}
        for kind in ("VolumeSnapshot", "VolumeSnapshotContent", "PersistentVolumeClaim")
    ]
    other_namespace.apply("restore", json_output("couchdiscover"), *unused)
    adopted = other_namespace.wait_for_job("couchdiscover")
    assert adopted.succeeded, adopted.message
    assert adopted.codes[-1] == 0
    other_namespace.wait_for_rollout()
    assert other_namespace.ask("couchdb-0", "/orders")["db_name"] == "orders"


@pytest.mark.parametrize("example", ["job", "initcontainer", "poststart", "app", "ci", "cronjob"])
def test_the_overlay_only_changes_images_and_patches(tmp_path, example):
    """This needs no cluster."""
    images = {name: f"localhost/{variable.lower()}:1" for name, variable in IMAGES.items()}
    order = {"job": job_statefulset_patch, "initcontainer": statefulset_patch}.get(example)
    patches = [order("OrderedReady", 5)] if order else []
    if (job := {"job": "couchdiscover", "ci": "couchdiscover-check"}.get(example)) is not None:
        patches.append(json_output(job))
    top = overlay(tmp_path, example, patches, images)
    built = subprocess.run(
        ["kubectl", "kustomize", str(top)], capture_output=True, text=True, check=True
    ).stdout
    used = set(re.findall(r"image: (\S+)", built))
    assert used
    assert used <= {*images.values(), "registry.k8s.io/pause:3.10.1"}
    for content in yaml.safe_load_all(built):
        if content["kind"] == "StatefulSet" and order:
            assert content["spec"]["replicas"] == 5
            assert content["spec"]["podManagementPolicy"] == "OrderedReady"

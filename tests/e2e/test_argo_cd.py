"""Follows docs/how-to/gitops.md with the real Argo CD, in a strict namespace.

Each failed or hanging sync is resolved with a command from that page.
"""

import json
import shlex
from datetime import UTC, datetime, timedelta

import pytest
import yaml

from tests.e2e.cluster.argocd import running_argo_cd
from tests.support.cluster.clients import reaches
from tests.support.cluster.gitops import Application, read_application
from tests.support.cluster.kubectl import GET
from tests.support.manifests.deployments import HELM_GUIDE, values_on
from tests.support.manifests.examples import EXAMPLES
from tests.support.manifests.helm import CLUSTER_CHART, example_values, options_for, render
from tests.support.pages.guide_reader import Reader
from tests.support.waiting import wait_until

PAGE = "docs/how-to/gitops.md"
RESULT = "kubectl -n couchdb logs"
PASSWORD = "kubectl -n couchdb get secret"
HOOK_LOG = "argocd app logs"
SYNC = "argocd app sync"
END_SYNC = "argocd app terminate-op db\n"
REPLACE_SYNC = "argocd app terminate-op db\nargocd"
RUN_CRON_JOB = "kubectl -n couchdb delete job"
FIND_POD = "kubectl -n couchdb get pods"

FIRST, LAST = PODS = ("db-couchdb-0", "db-couchdb-1")
MAINTENANCE = "/_node/_local/_config/couchdb/maintenance_mode"
VAULT = yaml.safe_load((EXAMPLES / "values" / "vault.yaml").read_text())


@pytest.fixture(scope="module")
def app(namespace, strict, tmp_path_factory):
    """The page's Application, with two pods and values from other examples. Not yet created."""
    with running_argo_cd(tmp_path_factory.mktemp("argocd")) as environment:
        app = Application(namespace, read_application(namespace), environment)
        other_ids = values_on(HELM_GUIDE, "fsGroup")
        app.values["couchdiscover"] |= other_ids.pop("couchdiscover")
        app.values["couchdiscover"]["cronJob"]["schedule"] = "0 0 29 2 *"  # a step starts a run
        app.values.update(other_ids, replicas=2, metrics=VAULT["metrics"], storage=VAULT["storage"])
        yield app


def identity(namespace):
    """Returns what no sync may change: the Secret's data, and the UUID."""
    return namespace.get("secret", "db-couchdb")["data"], namespace.ask(FIRST, "/")["uuid"]


@pytest.mark.runs(PAGE, "kubectl apply", "argocd app get", RESULT, PASSWORD)
def test_the_first_sync_forms_a_cluster(namespace, app, client):
    app.sync_to("Succeeded")
    assert "The cluster is ready" in app.follow(RESULT)
    assert app.follow(PASSWORD) == namespace.bash(FIRST, 'printf %s "$COUCHDB_PASSWORD"')
    assert namespace.bash(FIRST, "id -u; stat -c %g /opt/couchdb/data").split() == ["5984", "20000"]
    annotations = namespace.get("pvc", f"data-{FIRST}")["metadata"]["annotations"]
    assert annotations["backup.example.org/schedule"] == "daily"
    client.start()
    assert "couchdb_uptime" in namespace.bash(FIRST, GET, "17986", "/_node/_local/_prometheus")
    assert not reaches(namespace, FIRST, 17986)  # only the namespace "monitoring" may
    namespace.kubectl("create", "job", "earlier", "--from=cronjob/db-couchdiscover")
    namespace.wait_for_job("earlier").expect(0)


@pytest.mark.runs(PAGE, HOOK_LOG, SYNC, REPLACE_SYNC)
def test_a_failed_and_a_waiting_sync_are_taken_back(namespace, app):
    before = identity(namespace), namespace.uids(*PODS)
    app.sync_to("Failed", replicas=1)
    assert "[cluster] n" in app.follow(HOOK_LOG)
    assert not app.operation.get("retryCount")
    app.apply(replicas=2)
    app.assert_no_sync_after(REPLACE_SYNC, "argocd app wait")
    app.follow(SYNC)

    app.apply(existingSecret="missing")
    app.wait_until(lambda sync: "Job/db-couchdiscover-secrets" in sync.get("message", ""))
    app.apply(existingSecret="")
    app.follow(REPLACE_SYNC)
    assert (identity(namespace), namespace.uids(*PODS)) == before


@pytest.mark.runs(PAGE, END_SYNC)
def test_a_sync_with_a_wrong_image_is_ended(namespace, app):
    image = app.values["image"]
    app.apply(image=f"{image}-mistyped")
    app.wait_until(lambda sync: "healthy state of apps/StatefulSet" in sync.get("message", ""))
    app.apply(image=image)
    app.follow(END_SYNC)
    app.wait_for_sync("Succeeded")
    namespace.assert_data_on(FIRST, 2)


@pytest.mark.runs(PAGE, FIND_POD, RUN_CRON_JOB)
def test_a_scale_up_finishes_after_a_failed_cronjob(namespace, app):
    """Argo CD notices the failure only if the CronJob has succeeded before."""

    def status():
        return namespace.get("cronjob", "db-couchdiscover")["status"]

    namespace.ask(FIRST, MAINTENANCE, "PUT", "nolb")
    # After a change of the schedule, Kubernetes does not make up for a minute that has begun.
    schedule = f"{(datetime.now(UTC) + timedelta(seconds=70)).minute} * * * *"
    app.values["couchdiscover"]["cronJob"]["schedule"] = schedule
    patch = json.dumps({"spec": {"schedule": schedule}})
    namespace.kubectl("patch", "cronjob", "db-couchdiscover", "--patch", patch)
    wait_until(lambda: "lastScheduleTime" in status() and "active" not in status(), 300, pause=1)
    assert "Error" in app.follow(FIND_POD)
    namespace.ask(FIRST, MAINTENANCE, "PUT", "false")

    message = app.sync_to("Failed", replicas=3)
    assert "CronJob has not completed its last execution successfully" in message
    app.assert_no_sync_after(RUN_CRON_JOB, "kubectl -n couchdb wait")
    app.follow(RUN_CRON_JOB)
    namespace.assert_data_on(FIRST, 3)


def test_a_recreated_application_needs_a_pod_for_each_pvc(namespace, app, client):
    before = identity(namespace)
    client.expect_outage()
    app.shell("argocd app delete db --yes --wait")
    namespace.wait_for_no_pods()
    app.values["couchdiscover"]["cronJob"]["schedule"] = "0 0 29 2 *"
    assert "exit code 6" in app.sync_to("Failed", replicas=2)
    assert "data-db-couchdb-2" in app.follow(HOOK_LOG)
    app.sync_to("Succeeded", replicas=3)
    assert identity(namespace) == before


def test_a_sync_is_refused_while_a_pvc_is_being_deleted(namespace, app):
    before = namespace.uids(*namespace.pods())
    namespace.kubectl("delete", "pvc", f"data-{LAST}", "--wait=false")
    app.sync_to("Failed", config={"log": {"level": "notice"}})
    assert "#rescue-deleted-pvcs" in app.follow(HOOK_LOG)
    assert namespace.uids(*namespace.pods()) == before


@pytest.mark.runs(PAGE, "size=3")
def test_a_tool_without_hooks_installs_and_scales(other_namespace, cluster, tmp_path, monkeypatch):
    namespace, reader = other_namespace, Reader(other_namespace, tmp_path, monkeypatch)
    keys = "COUCHDB_USER", "COUCHDB_PASSWORD", "COUCHDB_SECRET", "COUCHDB_ERLANG_COOKIE"
    namespace.create_secret("couchdb-admin", *keys)
    values = [example_values("no-hooks"), f"config.couchdb.uuid={'a' * 32}", *cluster.values]
    objects = render(CLUSTER_CHART, *values, "--no-hooks", "replicas=1", namespace=namespace.name)
    namespace.kubectl("apply", "--filename=-", text=yaml.safe_dump_all(objects.values()))
    (job,) = (name.removeprefix("Job/") for name in objects if name.startswith("Job/"))
    assert namespace.wait_for_job(job).succeeded
    namespace.wait_for_rollout("statefulset/db-couchdb")
    assert namespace.ask(FIRST, "/orders/first", "PUT", {})["ok"]

    reader.replacements["--values my-values.yaml"] = shlex.join(options_for(values))
    reader.replacements["size=3"] = "size=2"
    reader.follow(PAGE, "size=3")
    reader.replacements["size=3"] = "size=1"
    assert "[cluster] n" in reader.fail(PAGE, "size=3")
    assert [namespace.count_own_documents(pod, "orders") for pod in PODS] == [1, 1]
    assert namespace.get("statefulset", "db-couchdb")["spec"]["replicas"] == 2

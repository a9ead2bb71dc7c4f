"""Guards against an Application on our Argo CD page that fails under the real controller.

The tests run in a strict namespace while a client writes continuously. They recover from each
failure with a command from that page.
"""

import json
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from tests.e2e.cluster.argocd import running_argo_cd
from tests.support.cluster.clients import writing_client
from tests.support.cluster.gitops import Application, read_application
from tests.support.cluster.kubectl import Namespace
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.e2e, pytest.mark.timeout(3600)]

FIRST, LAST, SERVICE = "db-couchdb-0", "db-couchdb-3", "db-couchdb"
STAYING = [f"db-couchdb-{ordinal}" for ordinal in range(3)]
MAINTENANCE = "/_node/_local/_config/couchdb/maintenance_mode"

PAGE = "docs/how-to/gitops.md"
RESULT = "kubectl -n couchdb logs job/db-couchdiscover-after"
PASSWORD = "kubectl -n couchdb get secret"
HOOK_LOG = "argocd app logs"
SYNC = "argocd app sync"
END_SYNC = "argocd app terminate-op db\n"
REPLACE_SYNC = "argocd app terminate-op db\nargocd"
RUN_CRON_JOB = "kubectl -n couchdb delete job"
FIND_POD = "kubectl -n couchdb get pods"


@pytest.fixture(scope="module")
def argo_cd(images, tmp_path_factory):
    with running_argo_cd(tmp_path_factory.mktemp("argocd")) as environment:
        yield environment


@pytest.fixture
def app(argo_cd, images, tmp_path):
    """The Application, synced, in the page's own namespace."""
    namespace = Namespace("couchdb", tmp_path, images)
    app = Application(namespace, read_application(tmp_path / "git", namespace), argo_cd)
    app.shell("kubectl create namespace couchdb")
    try:
        app.shell("kubectl label namespace couchdb pod-security.kubernetes.io/enforce=restricted")
        namespace.kubectl(
            "apply", f"--filename={Path(__file__).with_name('strict-namespace.yaml')}"
        )
        app.sync_to("Succeeded")
        yield app
    finally:
        print(namespace.describe(), app.shell("argocd app get db || true"))  # shown after a failure
        app.shell("kubectl delete -n argocd application db --ignore-not-found")
        app.shell("kubectl delete namespace couchdb")


def identity(namespace):
    """Returns what no sync may change: the Secret's data, and the UUID."""
    return namespace.get("secret", SERVICE)["data"], namespace.ask(FIRST, "/")["uuid"]


def replicas(namespace):
    return int(namespace.get("statefulset", SERVICE)["spec"]["replicas"])


def is_cordoned(namespace, pod):
    name = namespace.ask(pod, "/_node/_local")["name"]
    return bool(namespace.ask(FIRST, f"/_node/_local/_nodes/{name}").get("decom"))


@pytest.mark.runs(PAGE, "kubectl apply", "argocd app get", RESULT, PASSWORD, SYNC, END_SYNC)
def test_a_second_sync_and_a_wrong_image(app):
    namespace, image = app.namespace, app.values["image"]
    before = identity(namespace), namespace.uids(*STAYING)
    is_the_password = app.follow(PASSWORD) == namespace.bash(FIRST, 'printf %s "$COUCHDB_PASSWORD"')
    assert is_the_password
    with writing_client(namespace, FIRST, SERVICE):
        app.follow(SYNC)
        assert "The cluster is ready" in app.follow(RESULT)
        assert (identity(namespace), namespace.uids(*STAYING)) == before

        app.apply(image=f"{image}-mistyped")
        app.wait_until(lambda sync: "healthy state of apps/StatefulSet" in sync.get("message", ""))
        app.apply(image=image)
        app.follow(END_SYNC)
        app.wait_for_sync("Succeeded")
        app.shell("argocd app wait db --sync --health --timeout 300")
    namespace.assert_data_on(FIRST, 3)


@pytest.mark.runs(PAGE, HOOK_LOG, SYNC, REPLACE_SYNC, RUN_CRON_JOB, FIND_POD)
def test_scaling_with_failures_and_a_new_application(app):
    """One history, because each part needs the result of the part before."""
    namespace = app.namespace
    before = identity(namespace)
    with writing_client(namespace, FIRST, SERVICE, least_share=0.5):
        uids = namespace.uids(*STAYING)
        scale_up_after_a_failed_cronjob(app)
        take_back_a_failed_scale_down(app)
        take_back_a_running_scale_down(app)
        app.sync_to("Succeeded", replicas=3)
        namespace.assert_data_on(FIRST, 3)
        assert namespace.uids(*STAYING) == uids
        delete_and_create(app)
    namespace.assert_data_on(FIRST, 4)
    assert identity(namespace) == before


def scale_up_after_a_failed_cronjob(app):
    """Argo CD notices the failure only if the CronJob has succeeded before."""
    namespace = app.namespace
    namespace.kubectl("create", "job", "earlier", "--from=cronjob/db-couchdiscover")
    namespace.wait_for_job("earlier").expect(0)
    namespace.ask(FIRST, MAINTENANCE, "PUT", "nolb")
    soon = datetime.now(UTC) + timedelta(seconds=75)
    once = {"cronJob": {"enabled": True, "schedule": f"{soon.minute} * * * *"}}
    app.values["couchdiscover"] |= once
    schedule = json.dumps({"spec": {"schedule": once["cronJob"]["schedule"]}})
    namespace.kubectl("patch", "cronjob", "db-couchdiscover", "--patch", schedule)
    wait_until(lambda: has_failed_last_run(namespace), 300, pause=2)
    assert "Error" in app.follow(FIND_POD)
    namespace.ask(FIRST, MAINTENANCE, "PUT", "false")

    message = app.sync_to("Failed", replicas=4)
    assert "CronJob has not completed its last execution successfully" in message
    app.assert_no_sync_after(RUN_CRON_JOB, "kubectl -n couchdb wait")
    app.follow(RUN_CRON_JOB)
    namespace.assert_data_on(FIRST, 4)


def has_failed_last_run(namespace):
    status = namespace.get("cronjob", "db-couchdiscover").get("status", {})
    has_ended = "lastScheduleTime" in status and not status.get("active")
    return has_ended and status.get("lastSuccessfulTime", "") < status["lastScheduleTime"]


def take_back_a_failed_scale_down(app):
    """The first hook waits in vain for a node in maintenance mode."""
    namespace, hooks = app.namespace, app.values["couchdiscover"]
    namespace.ask(LAST, MAINTENANCE, "PUT", "nolb")
    message = app.sync_to("Failed", replicas=3, couchdiscover=hooks | {"timeout": "30s"})
    assert "backoff limit" in message
    assert "maintenance_mode" in app.follow(HOOK_LOG)
    assert not app.operation.get("retryCount")
    namespace.ask(LAST, MAINTENANCE, "PUT", "false")

    app.apply(replicas=4, couchdiscover=hooks)
    app.assert_no_sync_after(REPLACE_SYNC, "argocd app wait")
    app.follow(SYNC)
    assert (replicas(namespace), is_cordoned(namespace, LAST)) == (4, False)


def take_back_a_running_scale_down(app):
    namespace = app.namespace
    app.apply(replicas=3)
    wait_until(lambda: is_cordoned(namespace, LAST), 300, pause=1)
    app.apply(replicas=4)
    app.follow(REPLACE_SYNC)
    assert (replicas(namespace), is_cordoned(namespace, LAST)) == (4, False)
    namespace.assert_data_on(FIRST, 4)


def delete_and_create(app):
    app.shell("argocd app delete db --yes --wait")
    app.namespace.wait_for_no_pods()
    assert "exit code 6" in app.sync_to("Failed")
    assert f"data-{LAST}" in app.follow(HOOK_LOG)
    app.sync_to("Succeeded", replicas=4)

"""Follows docs/tutorial.md and then docs/how-to/helm.md, in a namespace with a company's rules.

Before a procedure that deletes something succeeds, it runs once with an earlier step that fails.
"""

import json
import shlex
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

import pytest

from tests.e2e.cluster.programs import HELM_3
from tests.support.cluster.clients import reaches
from tests.support.cluster.counting import (
    COUNT_VIEW,
    DOCUMENTS,
    count_in_each_copy,
    counting,
    create,
    fill,
)
from tests.support.manifests.deployments import HELM_GUIDE, values_file, values_on
from tests.support.manifests.examples import ROOT
from tests.support.manifests.helm import CLUSTER_CHART, assert_failed, options_for
from tests.support.pages.blocks import block_of
from tests.support.pages.terminal import Terminal
from tests.support.pages.tutorial import follow_section
from tests.support.setups.large_database import seeded_pods
from tests.support.waiting import wait_until

TUTORIAL = "docs/tutorial.md"
HELM = "docs/how-to/helm.md"
VOLUMES = "docs/how-to/volumes.md"
SCALING = "docs/how-to/moving-data.md"
INSTALLING = "docs/how-to/install.md"

INSTALL = "helm upgrade --install db charts/couchdb-cluster --wait"
SCALE_UP = "helm upgrade db charts/couchdb-cluster --set replicas=4"
SCALE_DOWN = "helm upgrade db charts/couchdb-cluster --set replicas=3"
PRUNE = "couchdiscover volume prune --statefulset"
DESTROY = 'couchdiscover volume prune --delete "'
SET = "helm upgrade db charts/couchdb-cluster --reuse-values --wait --timeout 1h \\\n  --set config"
REMOVE = "helm upgrade db charts/couchdb-cluster --reset-then-reuse-values"
FORCE = "helm upgrade db charts/couchdb-cluster --force-conflicts"
STOP = "kubectl scale statefulset/db-couchdb --replicas=0"
START = "helm upgrade db charts/couchdb-cluster --reuse-values --wait --timeout 1h\n"
UNINSTALL = "values="
COME_BACK = "helm install"
REMOVE_PVCS = "kubectl scale statefulset db-couchdb"
DELETE_ALL = "kubectl wait --for=delete statefulset"

FIRST, SECOND, THIRD = PODS = [f"db-couchdb-{ordinal}" for ordinal in range(3)]
FOURTH = "db-couchdb-3"
MODE = "/_node/_local/_config/couchdb/maintenance_mode"


@pytest.fixture(scope="module")
def terminal(namespace, folder):
    terminal = Terminal(namespace, folder)
    terminal.install_helm_and_couchdiscover()
    return terminal


@pytest.fixture(scope="module")
def options(cluster, strict):
    """What this journey's reader writes instead of the option for the image."""
    values = ["couchdiscover.copyFiles=true", "config.chttpd.require_valid_user=true"]
    return shlex.join(options_for([strict, *cluster.values, *values]))


def live_names(namespace, kinds):
    """Returns the objects that nobody has asked to delete. A PVC outlives that while it is used."""
    found = (item["metadata"] for item in namespace.get(kinds)["items"])
    return {metadata["name"] for metadata in found if "deletionTimestamp" not in metadata}


def add_indexed_documents(namespace, database):
    create(namespace, FIRST, database)
    fill(namespace, FIRST, database)
    assert_complete(namespace, database)  # which builds the view


def assert_complete(namespace, database):
    assert count_in_each_copy(namespace, FIRST, database) == DOCUMENTS
    for pod in namespace.pods():
        assert namespace.ask(pod, f"/{database}/{COUNT_VIEW}")["rows"][0]["value"] == DOCUMENTS


def scale(namespace, terminal, section, start):
    """Runs the first block of a section, and returns the hook's log. No other pod may restart."""
    assert block_of(ROOT / TUTORIAL, start).startswith(block_of(ROOT / SCALING, start))
    before = namespace.uids(*PODS), namespace.restarts()
    log = follow_section(terminal, section, slice(1))
    if start == SCALE_DOWN:
        namespace.kubectl("wait", "--for=delete", f"pod/{FOURTH}", "--timeout=120s")
    assert (namespace.uids(*PODS), namespace.restarts()) == before
    assert "Cannot copy" not in log
    return log


@pytest.mark.in_ci
@pytest.mark.runs(TUTORIAL, INSTALL, "kubectl logs", "PASSWORD=")
@pytest.mark.runs(TUTORIAL, "couchdiscover check --statefulset db-couchdb\n")
def test_install_and_write_a_document(namespace, terminal, client, options):
    follow_section(
        terminal, 2, changes={"--set couchdiscover.image=couchdiscover:tutorial": options}
    )
    follow_section(terminal, 3)
    follow_section(terminal, 4)
    client.start(databases=["shop"])  # another database would change the page's numbers
    add_indexed_documents(namespace, "shop")
    # Not even the client may reach the Erlang ports. So the policies are enforced.
    assert reaches(namespace, FIRST, 5984)
    assert not reaches(namespace, FIRST, 4369)


@pytest.mark.in_ci
@pytest.mark.runs(HELM, "helm test", "kubectl get secret")
def test_helm_test_and_the_password(namespace, terminal):
    assert "The write test passed" in terminal.follow(HELM, "helm test")
    password = namespace.bash(FIRST, 'printf %s "$COUCHDB_PASSWORD"')
    is_the_password = terminal.follow(HELM, "kubectl get secret") == password
    assert is_the_password


@pytest.mark.runs(TUTORIAL, "couchdiscover volume replace", "curl")
def test_no_count_is_low_while_a_lost_volume_is_refilled(namespace, terminal):
    with counting(namespace, FIRST, "db-couchdb", "shop"):
        follow_section(terminal, 5)
    assert_complete(namespace, "shop")


@pytest.mark.in_ci
@pytest.mark.runs(TUTORIAL, SCALE_UP)
@pytest.mark.runs(SCALING, SCALE_UP)
def test_a_scale_up_copies_files(namespace, terminal):
    log = scale(namespace, terminal, 6, SCALE_UP)
    follow_section(terminal, 6, slice(1, None))
    assert {*seeded_pods(log, "shop")} == {FOURTH}, log
    namespace.assert_data_on(FIRST, 4)
    assert_complete(namespace, "shop")
    assert "nothing to prune" in terminal.follow(VOLUMES, PRUNE)  # the pod still runs


@pytest.mark.in_ci
@pytest.mark.runs(TUTORIAL, SCALE_DOWN, "couchdiscover check --statefulset db-couchdb\ncurl")
@pytest.mark.runs(SCALING, SCALE_DOWN)
def test_a_scale_down_refuses_no_connection(namespace, terminal, client):
    # The copies of `shop` can return to their old files, which are not seeded.
    add_indexed_documents(namespace, "invoices")
    log = scale(namespace, terminal, 7, SCALE_DOWN)
    assert seeded_pods(log, "invoices"), log
    assert f"Restarted CouchDB on {FOURTH}" in log
    last_line = namespace.wait_for_job("db-couchdiscover-before").message
    assert f"prune` for these unused PVCs: data-{FOURTH}." in last_line
    namespace.assert_data_on(FIRST, 3)
    for database in ("shop", "invoices"):
        assert_complete(namespace, database)
    assert "refused" not in client.check()

    assert namespace.ask(FIRST, "/invoices", "DELETE")["ok"]
    follow_section(terminal, 7, slice(1, None))


@pytest.mark.runs(VOLUMES, PRUNE)
def test_only_the_pvc_of_the_drained_pod_is_pruned(namespace, terminal):
    # As if a pod had been removed without a drain: it is gone, but no drain has recorded its PVC.
    claim = namespace.get("pvc", f"data-{FOURTH}")
    spec = {key: claim["spec"][key] for key in ("accessModes", "resources")}
    spec["volumeName"] = "undrained"  # a PVC without a volume has no data to protect
    undrained = claim | {"metadata": {"name": "data-db-couchdb-4"}, "spec": spec, "status": {}}
    namespace.kubectl("create", "--filename=-", text=json.dumps(undrained))

    terminal.follow(VOLUMES, PRUNE)
    assert live_names(namespace, "pvc") == {f"data-db-couchdb-{n}" for n in (0, 1, 2, 4)}


def test_a_pod_whose_folder_was_emptied_stays_closed_through_a_kill(namespace):
    namespace.bash(SECOND, "find /opt/couchdb/data -mindepth 1 -delete")
    assert namespace.ask(FIRST, "/later", "PUT")["ok"]  # creates shard files in that folder
    files = namespace.bash(SECOND, "ls /opt/couchdb/data").split()
    assert {"shards", "_dbs.couch"}.intersection(files) == {"shards"}

    namespace.kubectl("delete", "pod", SECOND)
    with counting(namespace, FIRST, "db-couchdb", "shop"):
        wait_until(lambda: "Started the maintenance mode" in namespace.log_of_run(SECOND), 300, 0.5)
        namespace.kill_couchdb(SECOND)
    assert_complete(namespace, "shop")


def test_the_mode_of_the_user_outlasts_a_restart(namespace):
    def log():
        return namespace.kubectl("logs", THIRD, "--container=reopen")

    def wait_for_run(earlier_log, reason):
        def has_finished():
            return "has finished" in log().removeprefix(earlier_log).partition(reason)[2]

        wait_until(has_finished, 120, pause=1)

    namespace.ask(THIRD, MODE, "PUT", "nolb")
    earlier_log = log()
    namespace.kill_couchdb(THIRD, becomes_ready=False)
    wait_for_run(earlier_log, "has restarted")
    assert namespace.ask(THIRD, MODE) == "nolb"
    # CouchDB saves this value too, and the next step's start must be closed all the same.
    namespace.ask(THIRD, MODE, "PUT", "false")


def test_no_count_is_low_after_a_restart_that_has_missed_writes(namespace, client):
    client.expect_outage()  # the Service keeps sending requests to the frozen node for a while
    create(namespace, FIRST, "missed")
    namespace.signal_couchdb(THIRD, "STOP")
    fill(namespace, FIRST, "missed", copies=2)
    with counting(namespace, FIRST, "db-couchdb", "missed"):
        namespace.kill_couchdb(THIRD)
        assert namespace.count_own_documents(THIRD, "missed") == DOCUMENTS + 1  # with the view
    namespace.assert_sessions_work(*PODS)


@pytest.mark.runs(TUTORIAL, "kill")
@pytest.mark.runs(HELM, INSTALL)
def test_a_new_installation_refuses_to_leave_out_a_pvc(namespace, terminal, client, options):
    def identity():
        return namespace.get("secret", "db-couchdb")["data"], namespace.ask(FIRST, "/")["uuid"]

    before, image = identity(), {"--set couchdiscover.image=IMAGE": options}
    client.expect_outage()
    follow_section(terminal, 8)
    namespace.wait_for_no_pods()
    assert "Use 5 replicas first" in terminal.fail(HELM, INSTALL, image)
    assert namespace.pods() == []
    namespace.kubectl("delete", "pvc", "data-db-couchdb-4")
    terminal.follow(HELM, INSTALL, image)
    is_the_same = identity() == before
    assert is_the_same


@pytest.mark.runs(HELM, REMOVE_PVCS, DELETE_ALL)
@pytest.mark.runs(VOLUMES, DESTROY)
def test_delete_the_data_and_start_over(namespace, cluster, terminal, client, strict):
    kept = {"db-couchdb", "db-couchdb-uuid", *(f"data-{pod}" for pod in PODS)}
    terminal.fail(HELM, DELETE_ALL)  # the release is still installed
    assert kept <= live_names(namespace, "pvc,secrets,configmaps")
    client.check()
    client.forget()

    terminal.fail(HELM, REMOVE_PVCS, {"{0,1,2}": "{0,1,2,7}"})
    assert kept <= live_names(namespace, "pvc,statefulsets,configmaps")
    terminal.follow(HELM, REMOVE_PVCS)
    for volume in namespace.get("pv")["items"]:
        if volume["spec"].get("claimRef", {}).get("namespace") == namespace.name:
            name = {"${VOLUME:?}": volume["metadata"]["name"]}
            assert "destroy 1 volume" in terminal.follow(VOLUMES, DESTROY, name)
    terminal.follow(HELM, DELETE_ALL)
    kinds = "pvc,secrets,configmaps,jobs,pods,roles,rolebindings,serviceaccounts"
    assert {name for name in live_names(namespace, kinds) if "db-" in name} == set()

    install_with_a_secret_that_comes_later(namespace, cluster, strict)
    assert namespace.ask(FIRST, "/_all_dbs") == ["_replicator", "_users", "orders"]
    client.start()


def install_with_a_secret_that_comes_later(namespace, cluster, strict):
    """Plays the CSI driver, which creates the Secret once a pod has mounted the volume.

    The release has one node, so that the remaining steps restart only one pod.
    """
    values = values_on(HELM_GUIDE, "secretProviderClass")
    values["extraVolumes"] = [{"name": "secrets-store", "emptyDir": {}}]
    own = [values_file(namespace.folder, values), "replicas=1,databases={orders}"]

    def pod_lacks_secret():
        pods = namespace.kubectl("get", "pod", FIRST, "--ignore-not-found", "--output=yaml")
        return 'secret "my-secret" not found' in pods or installation.done()

    with ThreadPoolExecutor(1) as pool:
        command = cluster.installation(strict, *own, "--wait-for-jobs")
        installation = pool.submit(replace(cluster, version=HELM_3).succeed, *command)
        wait_until(pod_lacks_secret, 300, pause=1)
        keys = ("COUCHDB_USER", "COUCHDB_PASSWORD", "COUCHDB_SECRET", "COUCHDB_ERLANG_COOKIE")
        namespace.create_secret("my-secret", *keys)
        installation.result()


@pytest.mark.runs(HELM, UNINSTALL, COME_BACK, STOP, START)
def test_uninstall_come_back_stop_and_start(namespace, terminal, client):
    terminal.fail(HELM, UNINSTALL, {">db-values": ">no-folder/db-values"})
    client.check()
    client.expect_outage()
    terminal.follow(HELM, UNINSTALL)
    namespace.wait_for_no_pods()
    assert "db-couchdiscover-receipt" not in live_names(namespace, "configmaps")
    terminal.fail(HELM, UNINSTALL)  # a second paste must not empty the file
    terminal.follow(HELM, COME_BACK)
    assert namespace.pods() == [FIRST]

    terminal.follow(HELM, STOP)  # the later upgrades show that this leaves no conflict
    namespace.wait_for_no_pods()
    terminal.follow(HELM, START)
    assert "The cluster is ready" in namespace.kubectl("logs", "job/db-couchdiscover-after")


@pytest.mark.runs(HELM, SET, REMOVE)
def test_set_and_remove_a_setting(namespace, terminal, client):
    client.expect_outage()
    terminal.follow(HELM, SET)
    assert namespace.ask(FIRST, "/_node/_local/_config/chttpd")["require_valid_user"] == "true"
    terminal.follow(HELM, REMOVE)
    assert "require_valid_user" not in namespace.ask(FIRST, "/_node/_local/_config/chttpd")


@pytest.mark.runs(HELM, FORCE)
def test_resolve_a_conflict(namespace, cluster, terminal):
    """The changed field is outside the pod template, so that no pod has to restart."""
    label = "app.kubernetes.io/name"
    namespace.kubectl("label", "statefulset/db-couchdb", f"{label}=edited", "--overwrite")
    upgrade = cluster.helm("upgrade", "db", str(CLUSTER_CHART), "--reuse-values")
    assert_failed(upgrade, "Apply failed with 1 conflict")
    terminal.follow(HELM, FORCE)
    assert namespace.get("statefulset", "db-couchdb")["metadata"]["labels"][label] != "edited"


@pytest.mark.runs(INSTALLING, "couchdiscover check", "job=run")
def test_run_a_command_on_this_machine_and_in_a_job(namespace, terminal):
    assert "The cluster is ready" in terminal.follow(INSTALLING, "couchdiscover check")
    # The page says to repeat the second line until the pod has started.
    create_job, log = block_of(ROOT / INSTALLING, "job=run").splitlines()
    repeated = f"{create_job}\nfor _ in {{1..120}}; do\n{log}\n[ $? = 0 ] && break; sleep 1; done"
    assert "The cluster is ready" in terminal.paste(repeated).out
    (job,) = (name for name in live_names(namespace, "jobs") if name.startswith("run-"))
    namespace.wait_for_job(job).expect(0)

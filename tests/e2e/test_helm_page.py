"""Guards against a procedure of docs/how-to/helm.md that fails, or that deletes too much.

The tests paste the page's commands into a shell, with Helm 4. Before a procedure that deletes
something succeeds, it runs once with an earlier step that fails.
"""

import json
import shlex

import pytest

from tests.support.manifests.examples import ROOT
from tests.support.manifests.helm import CLUSTER_CHART, assert_failed, options_for
from tests.support.pages.blocks import block_of
from tests.support.pages.terminal import Terminal

PAGE = "docs/how-to/helm.md"
VOLUMES = "docs/how-to/volumes.md"
SCALING = "docs/how-to/moving-data.md"
INSTALLING = "docs/how-to/install.md"
FIRST = "db-couchdb-0"

INSTALL = "helm upgrade --install db charts/couchdb-cluster --wait"
SCALE_UP = "helm upgrade db charts/couchdb-cluster --set replicas=4"
SCALE_DOWN = "helm upgrade db charts/couchdb-cluster --set replicas=3"
PRUNE = "couchdiscover volume prune --statefulset"
SET = "helm upgrade db charts/couchdb-cluster --reuse-values --wait --timeout 1h \\\n  --set config"
REMOVE = "helm upgrade db charts/couchdb-cluster --reset-then-reuse-values"
FORCE = "helm upgrade db charts/couchdb-cluster --force-conflicts"

STOP = "kubectl scale statefulset/db-couchdb --replicas=0"
START = "helm upgrade db charts/couchdb-cluster --reuse-values --wait --timeout 1h\n"
ROLL_BACK = "helm rollback"
UNINSTALL = "values="
COME_BACK = "helm install"
REMOVE_PVCS = "kubectl scale statefulset db-couchdb"
DELETE_ALL = "kubectl wait --for=delete statefulset"
REMOVE_UNREAD = "unread="


@pytest.fixture
def terminal(namespace, tmp_path):
    terminal = Terminal(namespace, tmp_path)
    terminal.install_helm_and_couchdiscover()
    return terminal


def install(terminal, namespace, *values):
    """Installs the release, and writes the document that ``assert_data`` reads."""
    images = {"--set couchdiscover.image=IMAGE": shlex.join(options_for(values))}
    terminal.follow(PAGE, INSTALL, images)
    assert namespace.ask(FIRST, "/orders?q=8", "PUT")["ok"]
    assert namespace.ask(FIRST, "/orders/first", "PUT", {"items": 7})["ok"]


def assert_data(namespace):
    assert namespace.ask(FIRST, "/orders/first")["items"] == 7


def live_names(namespace, kinds):
    """Returns the objects that nobody has asked to delete. A PVC outlives that while it is used."""
    found = (item["metadata"] for item in namespace.get(kinds)["items"])
    return {metadata["name"] for metadata in found if "deletionTimestamp" not in metadata}


def log_of_hook(namespace, hook):
    return namespace.kubectl("logs", f"job/db-couchdiscover-{hook}")


@pytest.mark.runs(PAGE, INSTALL)
@pytest.mark.runs(SCALING, SCALE_UP, SCALE_DOWN)
@pytest.mark.runs(VOLUMES, PRUNE)
def test_only_the_pvc_of_a_drained_and_removed_pod_is_deleted(namespace, cluster, terminal):
    install(terminal, namespace, *cluster.values)
    terminal.follow(SCALING, SCALE_UP)
    assert "The cluster is ready with 4 nodes." in log_of_hook(namespace, "after")
    namespace.assert_data_on(FIRST, 4)

    assert "nothing to prune" in terminal.follow(VOLUMES, PRUNE)  # the pod still runs
    assert "data-db-couchdb-3" in live_names(namespace, "pvc")

    terminal.follow(SCALING, SCALE_DOWN)
    assert "It is safe to remove these pods" in log_of_hook(namespace, "before")

    # As if a pod had been removed without a drain: it is gone, but no drain has recorded its PVC.
    claim = namespace.get("pvc", "data-db-couchdb-3")
    spec = {key: claim["spec"][key] for key in ("accessModes", "resources")}
    undrained = claim | {"metadata": {"name": "data-db-couchdb-4"}, "spec": spec, "status": {}}
    namespace.kubectl("create", "--filename=-", text=json.dumps(undrained))

    terminal.follow(VOLUMES, PRUNE)
    assert live_names(namespace, "pvc") == {f"data-db-couchdb-{n}" for n in (0, 1, 2, 4)}
    namespace.assert_data_on(FIRST, 3)
    assert_data(namespace)


@pytest.mark.runs(PAGE, REMOVE_UNREAD)
def test_a_pod_is_removed_unread_only_if_others_have_its_ranges(namespace, cluster, terminal):
    install(terminal, namespace, *cluster.values, "replicas=4")
    assert namespace.ask(FIRST, "/single?n=1&q=4", "PUT")["ok"]
    namespace.break_volume("db-couchdb-3")
    assert "single" in terminal.fail(PAGE, REMOVE_UNREAD)
    assert namespace.get("statefulset", "db-couchdb")["spec"]["replicas"] == 4

    namespace.ask(FIRST, "/single", "DELETE")
    terminal.follow(PAGE, REMOVE_UNREAD)
    assert "db-couchdb-3" not in cluster.succeed("get", "values", "db")
    assert "data-db-couchdb-3" in live_names(namespace, "pvc")
    namespace.assert_data_on(FIRST, 3)
    assert [namespace.count_own_documents(f"db-couchdb-{n}", "orders") for n in range(3)] == [1] * 3


@pytest.mark.runs(PAGE, INSTALL, "helm test", "kubectl get secret")
@pytest.mark.runs(PAGE, SET, REMOVE, FORCE, STOP, START, ROLL_BACK)
@pytest.mark.runs(PAGE, UNINSTALL, COME_BACK, REMOVE_PVCS, DELETE_ALL)
@pytest.mark.runs(INSTALLING, "couchdiscover check", "job=run")
def test_the_life_of_one_node(namespace, cluster, terminal):
    """One history, because each installation is expensive."""
    install(terminal, namespace, *cluster.values, "replicas=1")
    look_at_the_cluster(terminal, namespace)
    uninstall_and_come_back(terminal, namespace)
    stop_and_start(terminal, namespace)  # first, to show that the later upgrades have no conflict
    set_and_remove_a_setting(terminal, namespace)
    resolve_a_conflict(terminal, namespace, cluster)
    end_a_pending_rollback(terminal, namespace, cluster)
    delete_for_good(terminal, namespace)


def look_at_the_cluster(terminal, namespace):
    assert "The write test passed" in terminal.follow(PAGE, "helm test")
    password = namespace.bash(FIRST, 'printf %s "$COUCHDB_PASSWORD"')
    is_the_password = terminal.follow(PAGE, "kubectl get secret") == password
    assert is_the_password
    assert "The cluster is ready" in terminal.follow(INSTALLING, "couchdiscover check")

    # The page says to repeat the second line until the pod has started.
    create, log = block_of(ROOT / INSTALLING, "job=run").splitlines()
    repeated = f"{create}\nfor _ in {{1..120}}; do\n{log}\n[ $? = 0 ] && break; sleep 1; done"
    assert "The cluster is ready" in terminal.paste(repeated).out
    (job,) = (name for name in live_names(namespace, "jobs") if name.startswith("run-"))
    namespace.wait_for_job(job).expect(0)


def uninstall_and_come_back(terminal, namespace):
    terminal.fail(PAGE, UNINSTALL, {">db-values": ">no-folder/db-values"})
    assert_data(namespace)
    terminal.follow(PAGE, UNINSTALL)
    namespace.wait_for_no_pods()
    terminal.fail(PAGE, UNINSTALL)  # a second paste must not empty the file
    terminal.follow(PAGE, COME_BACK)
    assert namespace.pods() == [FIRST]
    assert_data(namespace)


def stop_and_start(terminal, namespace):
    terminal.follow(PAGE, STOP)
    namespace.wait_for_no_pods()
    terminal.follow(PAGE, START)
    assert "The cluster is ready" in log_of_hook(namespace, "after")
    assert_data(namespace)


def set_and_remove_a_setting(terminal, namespace):
    terminal.follow(PAGE, SET)
    assert namespace.ask(FIRST, "/_node/_local/_config/chttpd")["require_valid_user"] == "true"
    terminal.follow(PAGE, REMOVE)
    assert "require_valid_user" not in namespace.ask(FIRST, "/_node/_local/_config/chttpd")
    assert_data(namespace)


def resolve_a_conflict(terminal, namespace, cluster):
    """The changed field is outside the pod template, so that no pod has to restart."""
    label = "app.kubernetes.io/name"
    namespace.kubectl("label", "statefulset/db-couchdb", f"{label}=edited", "--overwrite")
    upgrade = cluster.helm("upgrade", "db", str(CLUSTER_CHART), "--reuse-values")
    assert_failed(upgrade, "Apply failed with 1 conflict")
    terminal.follow(PAGE, FORCE)
    assert namespace.get("statefulset", "db-couchdb")["metadata"]["labels"][label] != "edited"
    assert_data(namespace)


def end_a_pending_rollback(terminal, namespace, cluster):
    history = json.loads(cluster.succeed("history", "db", "--output=json"))
    (revision,) = (str(entry["revision"]) for entry in history if entry["status"] == "deployed")
    assert cluster.helm("rollback", "db", revision, "--timeout=1s").returncode == 1
    upgrade = cluster.helm("upgrade", "db", str(CLUSTER_CHART), "--reuse-values")
    assert_failed(upgrade, "another operation")
    terminal.follow(PAGE, ROLL_BACK, {"REVISION": revision})
    assert json.loads(cluster.succeed("status", "db", "-o=json"))["info"]["status"] == "deployed"
    assert_data(namespace)


def delete_for_good(terminal, namespace):
    claim, credentials = f"data-{FIRST}", {"db-couchdb", "db-couchdb-uuid"}
    terminal.fail(PAGE, DELETE_ALL)  # the release is still installed
    assert {claim, *credentials} <= live_names(namespace, "pvc,secrets,configmaps")
    assert_data(namespace)

    volume = namespace.get("pvc", claim)["spec"]["volumeName"]
    terminal.fail(PAGE, REMOVE_PVCS)  # it names three pods, and the release has one
    assert {claim, FIRST.removesuffix("-0")} <= live_names(namespace, "pvc,statefulsets")
    terminal.follow(PAGE, REMOVE_PVCS, {"db-couchdb-{0,1,2}": FIRST})
    destroyed = terminal.follow(
        VOLUMES, 'couchdiscover volume prune --delete "', {"${VOLUME:?}": volume}
    )
    assert "destroy 1 volume" in destroyed
    terminal.follow(PAGE, DELETE_ALL)
    kinds = "pvc,secrets,configmaps,jobs,pods,roles,rolebindings,serviceaccounts"
    assert {name for name in live_names(namespace, kinds) if "db-" in name} == set()

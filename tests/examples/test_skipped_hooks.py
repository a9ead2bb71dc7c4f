"""Which hooks ``charts/couchdb-cluster`` runs, depending on what it finds in the cluster.

The tables are the specification of ``templates/_skips.tpl`` and ``check-cluster.yaml``. They guard
against a skipped hook that had work to do, such as a drain or a refusal. ``tests/e2e`` runs Jobs.
"""

import base64
import copy
import json
from contextlib import nullcontext
from typing import Any

import pytest

from tests.e2e.cluster.programs import HELM_3
from tests.support.manifests.deployments import parent_chart
from tests.support.manifests.helm import CLUSTER_CHART, example_values, render
from tests.support.manifests.jobs import rules_of
from tests.support.stubs.lookups import FakeCluster

pytestmark = [pytest.mark.slow, pytest.mark.in_ci]  # they download Helm

CREDENTIALS, DRAIN, JOIN = ALL = ("secrets", "before", "after")
"""The last words of the Jobs' names."""

STATEFULSET, RECEIPT = "StatefulSet/db-couchdb", "ConfigMap/db-couchdiscover-receipt"
SECRET, OWN_SECRET, UUID_MAP = "Secret/db-couchdb", "Secret/vault", "ConfigMap/db-couchdb-uuid"
KEYS = ("COUCHDB_USER", "COUCHDB_PASSWORD", "COUCHDB_SECRET", "COUCHDB_ERLANG_COOKIE")
UUID = f"config.couchdb.uuid={'ab' * 16}"
CREATED, LATER = "2027-01-03T12:00:00Z", "2027-01-03T12:00:01Z"
UPGRADE = "--is-upgrade"

_INSTALLED: dict[tuple[str, ...], list[Any]] = {}
"""The objects of a first installation by its values, so that most tests run Helm only once."""


@pytest.fixture
def cluster(loop, tmp_path):
    """An empty namespace."""
    return FakeCluster(loop, tmp_path)


def events_of(obj):
    """Returns the events at which a hook runs, or nothing for an ordinary object."""
    events: str = obj["metadata"].get("annotations", {}).get("helm.sh/hook", "")
    return events.split(",") if events else []


def jobs_at(operation, objects):
    """Returns the hook Jobs that Helm runs in an "install", "upgrade" or "rollback"."""
    return {
        obj["metadata"]["name"].removeprefix("db-couchdiscover-")
        for obj in objects
        if obj["kind"] == "Job" and {f"pre-{operation}", f"post-{operation}"} & {*events_of(obj)}
    }


def receipt_in(objects):
    (receipt,) = (o for o in objects if o["kind"] == "ConfigMap" and "post-upgrade" in events_of(o))
    return receipt


def store_receipt(cluster, objects):
    """Stores it as that of revision 0, because the next revision is rendered as 1 again."""
    receipt = cluster.objects[RECEIPT] = copy.deepcopy(receipt_in(objects))
    assert receipt["data"]["revision"] == "1"
    receipt["data"]["revision"] = "0"
    receipt["metadata"]["creationTimestamp"] = CREATED


def put(key, value=None, **metadata):
    """Returns a change that adds the object ``KIND/NAME``, with ``value`` as its data."""
    obj = {"metadata": {"name": key.partition("/")[2], **metadata}, "data": value}
    return lambda objects: objects.update({key: copy.deepcopy(obj)})


def put_secret(key, password="in-the-secret"):
    return put(key, dict.fromkeys(KEYS, base64.b64encode(password.encode()).decode()))


def delete(key):
    return lambda objects: objects.pop(key)


def edit(key, path, value):
    """Returns a change that sets a field such as ``spec.replicas``."""

    def change(objects):
        *parents, last = (int(part) if part.isdecimal() else part for part in path.split("."))
        parent = objects[key]
        for part in parents:
            parent = parent[part]
        parent[last] = value

    return change


def generation(number):
    paths = ("metadata.generation", "status.observedGeneration")
    return [edit(STATEFULSET, path, number) for path in paths]


def install(cluster, *values):
    """Fills the empty namespace as a successful installation does."""
    if values not in _INSTALLED:
        _INSTALLED[values] = cluster.render(CLUSTER_CHART, *values)
    objects = _INSTALLED[values]
    (statefulset,) = (copy.deepcopy(obj) for obj in objects if obj["kind"] == "StatefulSet")
    statefulset["metadata"] |= {"uid": "first", "generation": 1, "creationTimestamp": CREATED}
    counts = ("replicas", "updatedReplicas", "readyReplicas")
    statefulset["status"] = dict.fromkeys(counts, statefulset["spec"]["replicas"])
    statefulset["status"]["observedGeneration"] = 1
    cluster.objects[STATEFULSET] = statefulset
    store_receipt(cluster, objects)
    for change in (put_secret(SECRET), put_secret(OWN_SECRET), put(UUID_MAP)):
        change(cluster.objects)


def case(name, jobs, *steps, before=()):
    """A row of a table. Each step is a new value or a change of the cluster, and ``before`` are the
    values that the release has had since its installation."""
    values = [step for step in steps if isinstance(step, str)]
    changes = [step for step in steps if not isinstance(step, str)]
    return pytest.param({*jobs}, [*before], values, changes, id=name)


PVC = "PersistentVolumeClaim"
OF_RELEASE = {"meta.helm.sh/release-name": "db"}
OURS = {"couchdiscover/statefulset": "db-couchdb"}
NEEDS_JOIN = [CREDENTIALS, JOIN]

INSTALLATIONS = [
    case("an empty namespace", [CREDENTIALS]),
    case("one node", [CREDENTIALS], "replicas=1"),
    case("the user's Secret and UUID", [CREDENTIALS], "existingSecret=vault", UUID),
    case("beside another release", [CREDENTIALS], put(f"{PVC}/data-b-0"), put("StatefulSet/b")),
    case("more nodes than copies", NEEDS_JOIN, "replicas=4"),
    case("fewer copies than nodes", NEEDS_JOIN, "config.cluster.n=2"),
    case("databases", NEEDS_JOIN, "databases={orders}"),
    case("no new cluster is allowed", NEEDS_JOIN, "couchdiscover.clusterState=existing"),
    case("variables", NEEDS_JOIN, "couchdiscover.env[0].name=A,couchdiscover.env[0].value=b"),
    case("a PVC of an earlier installation", ALL, put(f"{PVC}/data-db-couchdb-7")),
    case("a PVC of the official chart", ALL, put(f"{PVC}/database-storage-db-couchdb-0")),
    case("the StatefulSet exists", ALL, put(STATEFULSET, labels=OURS), "--take-ownership"),
    case("another StatefulSet of the release", ALL, put("StatefulSet/b", annotations=OF_RELEASE)),
    case("the same by its label", ALL, put("StatefulSet/b", labels={"release": "db"})),
]

VAULT = ["existingSecret=vault"]
COUCHDB_IMAGE = "spec.template.spec.initContainers.1.image"

UPGRADES = [
    case("no change", []),
    case("a change that reaches no pod", [], "service.annotations.a=b,labels.version=v2"),
    case("a parent chart's global value", [], "global.password=new"),
    case("existingSecret", [], delete(SECRET), before=VAULT),
    case("the user's UUID", [], delete(UUID_MAP), before=[UUID]),
    case("a new password in the Secret", [], put_secret(SECRET, "rotated")),
    case("a setting", [], "config.log.level=notice"),
    case("an administrator", [JOIN], "config.admins.alice=-pbkdf2-hash"),
    case("another UUID", [JOIN], f"config.couchdb.uuid={'cd' * 16}", before=[UUID]),
    case("the number of copies", [JOIN], "config.cluster.n=2"),
    case("the pods' memory", [JOIN], "resources.limits.memory=2Gi"),
    # Values that give the hooks work.
    case("more replicas", ALL, "replicas=4"),
    case("fewer replicas", ALL, "replicas=2"),
    case("CouchDB's image", ALL, "image=couchdb:3.3.3"),
    case("CouchDB's version", ALL, "couchdbVersion=3.3.3"),
    case("couchdiscover's image", ALL, "couchdiscover.image=other"),
    case("copyFiles", ALL, "couchdiscover.copyFiles=true"),
    case("keepDrains", ALL, "couchdiscover.keepDrains=true"),
    case("rebalance", ALL, "couchdiscover.rebalance=false"),
    case("databases", ALL, "databases={orders}"),
    case("another Secret", ALL, *VAULT),
    case("another key of the Secret", ALL, "secretKeys.user=COUCHDB_SECRET", before=VAULT),
    # The last revision is not known to have succeeded.
    case("installed with --no-hooks", ALL, delete(RECEIPT)),
    case("after a failure, a rollback or --no-hooks", ALL, edit(RECEIPT, "data.revision", "-1")),
    case("a receipt of a later revision", ALL, edit(RECEIPT, "data.revision", "5")),
    case("a receipt without data", ALL, edit(RECEIPT, "data", {})),
    case("a receipt for another StatefulSet", ALL, edit(RECEIPT, "data.uid", "other")),
    case("a newer StatefulSet", ALL, edit(STATEFULSET, "metadata.creationTimestamp", LATER)),
    # Something has happened to the cluster.
    case("no StatefulSet", ALL, delete(STATEFULSET)),
    case("kubectl scale", ALL, edit(STATEFULSET, "spec.replicas", 4)),
    case("kubectl scale, and back", ALL, *generation(3)),
    case("kubectl set image", ALL, edit(STATEFULSET, COUCHDB_IMAGE, "couchdb:9")),
    case("a pod is not Ready", ALL, edit(STATEFULSET, "status.readyReplicas", 2)),
    case("a pod is still being removed", ALL, edit(STATEFULSET, "status.replicas", 4)),
    case("a rollout", ALL, edit(STATEFULSET, "status.updatedReplicas", 1)),
    case("an outdated status", ALL, edit(STATEFULSET, "status.observedGeneration", 0)),
    case("no status", ALL, edit(STATEFULSET, "status", None)),
    case("a lost Secret", ALL, delete(SECRET)),
    case("a lost UUID", ALL, delete(UUID_MAP)),
    case("a lost existingSecret", ALL, delete(OWN_SECRET), before=VAULT),
    case("an empty key in it", ALL, edit(OWN_SECRET, "data.COUCHDB_SECRET", ""), before=VAULT),
    case("a lost generated key", ALL, delete(SECRET), before=[*VAULT, "secretKeys.erlangCookie="]),
]


@pytest.mark.parametrize(("jobs", "before", "values", "changes"), INSTALLATIONS)
def test_the_jobs_of_an_installation(cluster, jobs, before, values, changes):
    for change in changes:
        change(cluster.objects)
    objects = cluster.render(CLUSTER_CHART, *before, *values)
    assert jobs_at("install", objects) == jobs
    assert jobs_at("rollback", objects) == {*ALL}


@pytest.mark.parametrize(("jobs", "before", "values", "changes"), UPGRADES)
def test_the_jobs_of_an_upgrade(cluster, jobs, before, values, changes):
    install(cluster, *before)
    for change in changes:
        change(cluster.objects)
    objects = cluster.render(CLUSTER_CHART, UPGRADE, *before, *values)
    assert jobs_at("upgrade", objects) == jobs
    assert jobs_at("rollback", objects) == {*ALL}


def pvc(name, **metadata):
    obj = {"metadata": {"name": name, **metadata}, "spec": {"volumeName": "disk"}}
    return lambda objects: objects.update({f"{PVC}/{name}": obj})


def running(count, **conditions):
    pods = [{"name": f"db-couchdb-{ordinal}"} for ordinal in range(count)]
    obj = {
        "metadata": {"name": "a", "labels": {"kubernetes.io/service-name": "db-couchdb-nodes"}},
        "endpoints": [{"targetRef": pod, "conditions": conditions} for pod in pods],
    }
    return lambda objects: objects.update({"EndpointSlice/a": obj})


DELETED = {"deletionTimestamp": LATER}
NO_STATEFULSET = delete(STATEFULSET)
OFFICIAL_PVC = pvc("database-storage-db-couchdb-0", labels={"release": "db"})
OTHER_ALIAS = put("StatefulSet/db-a-couchdb", labels=OURS, annotations=OF_RELEASE)

DANGERS = {
    "a PVC is being deleted": ("#rescue-deleted-pvcs", pvc("data-db-couchdb-2", **DELETED)),
    "also without a StatefulSet": ("#rescue", NO_STATEFULSET, pvc("data-db-couchdb-4", **DELETED)),
    "also that of a new pod": ("#rescue", "replicas=4", pvc("data-db-couchdb-3", **DELETED)),
    "a pruned PVC": ("", pvc("data-db-couchdb-3", **DELETED)),
    "another application's PVC": ("", pvc("data-old-db-couchdb-0", **DELETED)),
    "another chart's StatefulSet": ("not from this", edit(STATEFULSET, "metadata.labels", {})),
    "the official chart's PVCs": ("has left PVCs", NO_STATEFULSET, OFFICIAL_PVC),
    "after their migration": ("", NO_STATEFULSET, OFFICIAL_PVC, pvc("data-db-couchdb-0")),
    "a changed alias": ("Restore the alias", NO_STATEFULSET, OTHER_ALIAS),
    "a second cluster": ("", NO_STATEFULSET, OTHER_ALIAS, "besideOtherClusters=true"),
    "more orphaned pods than replicas": ("Use 4 replicas first", NO_STATEFULSET, running(4)),
    "as many": ("", NO_STATEFULSET, running(3)),
    "the pods of an uninstallation": ("", NO_STATEFULSET, running(4, terminating=True)),
    "a scale-down": ("", running(3), "replicas=2"),
}


@pytest.mark.parametrize("danger", DANGERS)
def test_a_proven_danger_is_refused_without_hooks(cluster, danger):
    refusal, *steps = DANGERS[danger]
    install(cluster)
    for change in (step for step in steps if callable(step)):
        change(cluster.objects)
    values = [UPGRADE, "--no-hooks", *(step for step in steps if isinstance(step, str))]
    with pytest.raises(AssertionError, match=str(refusal)) if refusal else nullcontext():
        assert cluster.render(CLUSTER_CHART, *values)


def test_the_receipt_of_an_upgrade_is_only_for_its_statefulset(cluster):
    install(cluster)
    store_receipt(cluster, cluster.render(CLUSTER_CHART, UPGRADE, "config.log.level=notice"))
    for change in generation(2):
        change(cluster.objects)
    again = (CLUSTER_CHART, UPGRADE, "config.log.level=notice")
    assert jobs_at("upgrade", cluster.render(*again)) == set()
    cluster.objects[STATEFULSET]["metadata"]["uid"] = "restored"
    assert jobs_at("upgrade", cluster.render(*again)) == {*ALL}


def test_a_parent_chart_skips_hooks_too(cluster, tmp_path):
    parent = parent_chart(tmp_path, "")
    install(cluster)
    assert jobs_at("upgrade", cluster.render(parent, UPGRADE, "appImage=newer")) == set()


def test_without_a_cluster_all_jobs_run_and_there_is_no_receipt(cluster):
    """Argo CD renders the chart in this way."""
    objects = render(CLUSTER_CHART)
    for operation in ("install", "upgrade", "rollback"):
        assert jobs_at(operation, [*objects.values()]) == {*ALL}
    assert RECEIPT not in objects


@pytest.mark.parametrize("is_upgrade", [False, True], ids=["installation", "upgrade"])
def test_no_ordinary_object_depends_on_the_cluster(cluster, is_upgrade):
    values = [example_values("strict"), "databases={orders}", *VAULT, UUID]
    if is_upgrade:
        install(cluster, *values)
    live = cluster.render(CLUSTER_CHART, *values, *[UPGRADE] * is_upgrade)
    assert jobs_at("upgrade", live) != {*ALL}
    ordinary = [obj for obj in render(CLUSTER_CHART, *values).values() if not events_of(obj)]
    assert [obj for obj in live if not events_of(obj)] == ordinary


def test_nothing_is_derived_from_a_password(cluster):
    install(cluster)
    objects = cluster.render(CLUSTER_CHART, UPGRADE)
    assert cluster.objects[SECRET]["data"]["COUCHDB_PASSWORD"] not in json.dumps(objects)
    put_secret(SECRET, "another")(cluster.objects)
    assert cluster.render(CLUSTER_CHART, UPGRADE) == objects


def test_the_receipt_is_removed_first_and_written_last(cluster):
    objects = cluster.render(CLUSTER_CHART)
    receipt = receipt_in(objects)["metadata"]
    (removal,) = (obj["metadata"] for obj in objects if "post-delete" in events_of(obj))
    assert removal["name"] == receipt["name"]
    assert "hook-succeeded" in removal["annotations"]["helm.sh/hook-delete-policy"]
    weights = [
        int(obj["metadata"]["annotations"]["helm.sh/hook-weight"])
        for obj in objects
        if obj["kind"] == "Job" and events_of(obj)
    ]
    assert int(receipt["annotations"]["helm.sh/hook-weight"]) > max(weights)
    assert int(removal["annotations"]["helm.sh/hook-weight"]) < min(weights)
    assert {"pre-upgrade", "pre-rollback"} <= {*removal["annotations"]["helm.sh/hook"].split(",")}


def test_helm_3_reads_only_what_a_deployer_must_be_allowed_to_read(cluster):
    """A deployer needs each permission that the chart's Roles grant. Unlike Helm 4, Helm 3 sends no
    requests of its own here."""
    values = [*VAULT, "secretKeys.erlangCookie="]
    install(cluster, *values)
    cluster.reads.clear()
    cluster.render(CLUSTER_CHART, *values, version=HELM_3)
    statefulset = cluster.objects.pop(STATEFULSET)
    cluster.render(CLUSTER_CHART, *values, version=HELM_3)
    cluster.objects[STATEFULSET] = statefulset
    upgrade = cluster.render(CLUSTER_CHART, UPGRADE, *values, version=HELM_3)
    assert jobs_at("upgrade", upgrade) == set()

    rules = rules_of(render(CLUSTER_CHART, *values), "db-couchdiscover-before")
    for read in cluster.reads - {RECEIPT, UUID_MAP}:
        kind, _, name = read.partition("/")
        assert any(
            f"{kind.lower()}s" in rule["resources"]
            and ("get" if name else "list") in rule["verbs"]
            and name in rule.get("resourceNames", [name])
            for rule in rules
        ), read

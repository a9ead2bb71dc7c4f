"""Guards against a rehearsal that approves a pod which Kubernetes would not start.

``demo --manifest`` must not exit with 0 if any container of the pod could not start, and it must
list all the reasons.
"""

import json
from pathlib import Path

import pytest
import yaml

from couchdiscover_sandbox.faults import find_faults
from couchdiscover_sandbox.manifests import Manifests, add
from couchdiscover_sandbox.objects import StatefulSetSpec, spec_of
from tests.support.cases import cases
from tests.support.running.runs import fork_server

pytestmark = pytest.mark.slow

MANIFEST = Path(__file__).parent / "field" / "01-envfrom-other-names.yaml"
ITEMS = [{"key": "other", "path": "other"}]
VOLUMES = [
    {"name": "absent", "configMap": {"name": "absent"}},
    {"name": "optional", "configMap": {"name": "absent", "optional": True}},
    {"name": "key", "secret": {"secretName": "couchdb-admin", "items": ITEMS}},
    {"name": "projected", "projected": {"sources": [{"secret": {"name": "tls"}}]}},
    {"name": "ca", "projected": {"sources": [{"configMap": {"name": "kube-root-ca.crt"}}]}},
]


def with_helper(place, fields, **pod_fields):
    """Returns working manifests with one more container."""
    objects = list(yaml.safe_load_all(MANIFEST.read_text()))
    pod = objects[-1]["spec"]["template"]["spec"]
    pod.setdefault(place, []).append({"name": "helper", "image": "busybox:1.37", **fields})
    pod |= {"volumes": VOLUMES, **pod_fields}
    return objects


def faults_of(objects):
    manifests = Manifests()
    add(manifests, yaml.safe_dump_all(objects), "the test", "default")
    pod = spec_of(manifests.find("StatefulSet")[0], StatefulSetSpec).template.spec
    return "\n".join(find_faults(manifests, "default", pod, ["data"]))


def mount(name, **more):
    return {"volumeMounts": [{"name": name, "mountPath": "/mnt", **more}]}


def variable(**source):
    return {"env": [{"name": "X", "valueFrom": source}]}


def from_secret(**fields):
    return {"envFrom": [{"secretRef": {"name": "absent", **fields}}]}


def non_root(**fields):
    return {"securityContext": {"runAsNonRoot": True, **fields}}


@pytest.mark.in_ci
@pytest.mark.parametrize("place", ["containers", "initContainers"])
@cases(
    ("nothing special", {}, ""),
    ("envFrom a missing Secret", from_secret(), "Secret absent is missing"),
    ("envFrom an optional Secret", from_secret(optional=True), ""),
    (
        "no ConfigMap",
        variable(configMapKeyRef={"name": "absent", "key": "x"}),
        "ConfigMap absent is missing",
    ),
    ("no key", variable(secretKeyRef={"name": "couchdb-admin", "key": "x"}), "has no key 'x'"),
    ("a field", variable(fieldRef={"fieldPath": "spec.hostname"}), "invalid fieldPath"),
    ("a volume of a missing ConfigMap", mount("absent"), "ConfigMap absent is missing"),
    ("an optional volume", mount("optional"), ""),
    ("a volume of a missing key", mount("key"), "has no key 'other'"),
    ("a projected volume", mount("projected"), "Secret tls is missing"),
    ("the volume ca", mount("ca"), ""),
    ("an unknown volume", mount("typo"), "no such volume"),
    ("the data volume", mount("data"), ""),
    ("an absolute subPath", mount("data", subPath="/x"), "invalid subPath"),
    ("subPathExpr", mount("data", subPathExpr="$(POD_NAME)"), "needs the variable POD_NAME"),
    ("runAsNonRoot", non_root(), "runs as root"),
    ("runAsNonRoot in an unknown image", non_root() | {"image": "example.com/own"}, ""),
    ("runAsNonRoot as user 0", non_root(runAsUser=0), "forbids runAsUser: 0"),
    ("a duplicate name", {"name": "db"}, "two containers are named db"),
    ("an invalid image", {"image": "exporter:${TAG}"}, "invalid image"),
    ("an image with a port and a digest", {"image": "localhost:5000/a/b_c:V1.2@sha256:0f"}, ""),
    ("a port", {"ports": [{"name": "couchdb-exporter", "containerPort": 1}]}, "invalid port name"),
)
def test_a_container_that_cannot_start_is_reported_as_a_fault(place, fields, fault):
    faults = faults_of(with_helper(place, fields))
    assert fault in faults
    assert bool(faults) == bool(fault)


def test_a_container_overrides_the_user_of_the_pod():
    def faults(**own):
        shared = {"runAsNonRoot": True, "runAsUser": 5984}
        fields = {"securityContext": own}
        return faults_of(with_helper("initContainers", fields, securityContext=shared))

    assert "helper cannot start" in faults(runAsUser=0)
    assert not faults(runAsUser=0, runAsNonRoot=False)


def rehearse(objects, timeout="1s"):
    text = json.dumps({"kind": "List", "items": objects}).encode()
    words = ["demo", "--manifest", "-", "--timeout", timeout]
    ended = fork_server().fork(words, {"PATH": "/usr/bin:/bin"}, stdin=text).wait(300)
    return ended.code, ended.out


def test_the_rehearsal_lists_all_reasons():
    fields = mount("typo") | {"envFrom": [{"secretRef": {"name": name}} for name in "ab"]}
    code, output = rehearse(with_helper("containers", fields))
    assert code == 4
    assert all(text in output for text in ("no such volume", "Secret a is", "Secret b is"))


def test_a_job_that_mounts_an_unknown_volume_cannot_start():
    pod = {"containers": [{"name": "run", "image": "couchdiscover", **mount("typo")}]}
    job = {"kind": "Job", "metadata": {"name": "form"}, "spec": {"template": {"spec": pod}}}
    code, output = rehearse([*with_helper("containers", {}), {"apiVersion": "batch/v1", **job}])
    assert code == 4
    assert "Job form cannot start" in output


@pytest.mark.parametrize(
    ("place", "fields", "code"),
    [
        ("containers", {}, 2),
        ("initContainers", {"restartPolicy": "Always"}, 2),
        ("containers", {"args": ["run", "--scope=statefulset"]}, 3),
        ("containers", {"command": ["sh", "-c", "couchdiscover run && sleep infinity"]}, 0),
    ],
    ids=["an ordinary container", "a native sidecar", "for the whole StatefulSet", "a wrapper"],
)
def test_run_in_a_container_that_is_restarted(place, fields, code):
    objects = with_helper(place, {"image": "couchdiscover", **fields})
    objects[-1]["spec"]["replicas"] = 1
    ended, output = rehearse(objects, "2m")
    assert ended == code, output
    assert ("must not be an ordinary container" in output) is (code != 0)


def test_an_idle_container_with_the_image_of_couchdb():
    """As in the README, but CouchDB's container is named db."""
    idle = {"image": "couchdb", "command": ["tini", "sleep", "infinity"]}
    code, output = rehearse(with_helper("containers", idle), "2m")
    assert code == 0, output


def test_a_failing_readiness_probe_is_named():
    objects = with_helper("containers", {})
    spec = objects[-1]["spec"]
    spec["replicas"] = 1
    probe = {"httpGet": {"path": "/healthz", "port": 5984}}
    spec["template"]["spec"]["containers"][0]["readinessProbe"] = probe
    code, output = rehearse(objects, "20s")
    assert code != 0
    assert "The readinessProbe fails." in output, output


def test_a_pod_whose_run_has_failed_does_not_blame_its_probe():
    helper = {"image": "couchdiscover", "args": ["run", "--cluster-state=existing"]}
    objects = with_helper("initContainers", helper)
    objects[-1]["spec"]["replicas"] = 1
    code, output = rehearse(objects, "5s")
    assert code != 0
    assert "`run` has not succeeded." in output, output


def test_nodes_without_an_erlang_cookie_form_no_cluster():
    objects = with_helper("containers", {})
    couchdb = objects[-1]["spec"]["template"]["spec"]["containers"][0]
    couchdb["env"].append({"name": "COUCHDB_ERLANG_COOKIE", "value": ""})
    code, output = rehearse(objects, "5s")
    assert code > 1
    assert "cookie" in output, output


def test_too_many_replicas_are_refused():
    objects = with_helper("containers", {})
    objects[-1]["spec"]["replicas"] = 2**31 - 1
    assert rehearse(objects)[0] == 2

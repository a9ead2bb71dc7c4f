"""Guards against misreading the StatefulSet, its pods and its Service.

Discovery derives the pods' addresses, the port, the credentials and the location of the data from
Kubernetes objects. The tests use objects that were recorded from a real API server.
"""

import re
import socket

import pytest

from couchdiscover.errors import CouchdiscoverError, InvalidConfig
from couchdiscover.kube import images, statefulset, target
from couchdiscover.kube.client import Kube
from couchdiscover.kube.discovery import REHEARSAL_VARIABLE, Discovery
from couchdiscover.kube.names import PodIdentity
from couchdiscover.kube.objects import Container, Data, parse
from couchdiscover.kube.target import Target, find_target
from couchdiscover.kube.topology import Topology
from couchdiscover.settings import Scope, Settings
from couchdiscover_sandbox.http import Response
from couchdiscover_sandbox.kubernetes import kubeconfig
from tests.support.cases import cases
from tests.support.setups.kubernetes import KubernetesApi
from tests.support.stubs.api import connect_kube
from tests.support.stubs.recorded import recorded

PASSWORD = "s3cret-Pa$$ wörd"
OWN = PodIdentity("couchdb-1", "couchdb", 1)
PUBLISHED = {"couchdb-0": "10.244.0.12", "couchdb-1": "10.244.0.11", "couchdb-2": "10.244.0.13"}


class Environment:
    """A simulated API server with the recorded objects."""

    def __init__(self, loop, folder):
        self.api = KubernetesApi()
        for name in ("statefulset-5-all-ready", "secret", "configmap"):
            self.api.put(recorded(name))
        self.publish(recorded("endpointslices-5-all-ready"))
        spec = {"clusterIP": "None", "selector": {"app": "couchdb"}}
        self.put("Service", "couchdb", spec=spec)
        self.put("ConfigMap", "couchdb-env")
        self.config = folder / "kubeconfig"
        self.config.write_text(kubeconfig(self.api.serve(loop), "couch"))

    def put(self, kind, name, **more):
        self.api.put({"kind": kind, "metadata": {"name": name, "namespace": "couch"}, **more})

    def publish(self, slices):
        for part in slices["items"]:
            self.api.put({"kind": "EndpointSlice", **part})

    def change(self, *, env=None, **patch):
        """Merges a patch into the StatefulSet, and replaces its container's variables. An empty
        ``env`` also removes ``envFrom``."""
        changed = merged(self.api.get("StatefulSet", "couch", "couchdb"), patch)
        container = changed["spec"]["template"]["spec"]["containers"][0]
        if env is not None:
            container["env"] = env
            if not env:
                del container["envFrom"]
        self.api.put(changed)

    def kube(self):
        return connect_kube(Settings(kubeconfig=str(self.config), request_timeout=30))

    def discover(self, *, own=False, **options):
        selected = Target("couch", "couchdb", OWN if own else None, "cluster.local")
        return Discovery(self.kube(), Settings(**options), selected)


def merged(obj, patch):
    deep = {k: merged(obj.get(k) or {}, v) for k, v in patch.items() if isinstance(v, dict)}
    return {**obj, **patch, **deep}


@pytest.fixture
def kubernetes(loop, tmp_path):
    environment = Environment(loop, tmp_path)
    yield environment
    environment.api.stop()


def addresses(discovery):
    return {pod.name: ", ".join(map(str, pod.addresses)) for pod in discovery.topology().expected}


def literals(**values):
    return [{"name": name, "value": value} for name, value in values.items()]


def from_secret(variable, key="cookieAuthSecret", **more):
    return {
        "name": variable,
        "valueFrom": {"secretKeyRef": {"name": "couchdb", "key": key, **more}},
    }


# --- the StatefulSet ---


def rolling(strategy, **status):
    """A rollout in which one of three pods has the new revision."""
    default = {"observedGeneration": 1, "updateRevision": "new", "updatedReplicas": 1}
    return {"status": default | status, "spec": {"updateStrategy": strategy}}


def init(*command):
    """An initContainer with couchdiscover's image, which runs in the pod itself."""
    container = {"name": "setup", "image": "example.com/couchdiscover:1", "command": command}
    return {"spec": {"template": {"spec": {"initContainers": [container]}}}}


EXCESS = {"first": "couchdb-0", "excess_pods": ("couchdb-2",)}
FROM_1 = {"spec": {"replicas": 2, "ordinals": {"start": 1}}}
OPTIONAL = from_secret("COUCHDB_SECRET", "no", optional=True)


@cases(
    ("as recorded", {}, {"service": "couchdb", "warnings": (), "rollout": False}),
    ("a smaller size", {"env": literals(COUCHDB_CLUSTER_SIZE="2")}, EXCESS),
    ("ordinals start at 1", FROM_1, {"departing_pods": ("couchdb-0",)}),
    ("no variables", {"env": []}, {"secret_intended": False, "lacks_cookie": True}),
    ("an optional secret is missing", {"env": [OPTIONAL]}, {"secret_intended": False}),
    ("a rollout", rolling({}), {"rollout": True, "created_count": 3}),
    ("a partitioned rollout", rolling({"rollingUpdate": {"partition": 1}}), {"rollout": False}),
    (
        "not counted",
        rolling({}, observedGeneration=None),
        {"rollout": False, "created_count": None},
    ),
    ("an init container copies us", init("cp", "/usr/local/bin/couchdiscover", "/shared"), {}),
    ("an init container runs check", init("couchdiscover", "check", "--wait"), {}),
)
def test_the_statefulset_yields_a_topology(kubernetes, patch, expected):
    kubernetes.change(**patch)
    for own in (False, True):
        topology = kubernetes.discover(own=own).topology()
        assert {key: getattr(topology, key) for key in expected} == expected


def test_a_smaller_size_as_an_option(kubernetes):
    topology = kubernetes.discover(size=2).topology()
    assert {key: getattr(topology, key) for key in EXCESS} == EXCESS


@cases(
    ("a size", {"env": literals(COUCHDB_CLUSTER_SIZE="${N}")}, "Invalid value of COUCHDB_CLUSTER"),
    ("negative replicas", {"spec": {"replicas": -1}}, "has -1 replicas"),
    ("replicas as a word", {"spec": {"replicas": "three"}}, "invalid StatefulSet"),
    ("a serviceName", {"spec": {"serviceName": "../x"}}, "spec.serviceName"),
    ("run", init("sh", "-c", "until /opt/bin/couchdiscover; do sleep 1; done"), "wait forever"),
)
def test_an_invalid_statefulset_is_refused(kubernetes, patch, message):
    kubernetes.change(**patch)
    with pytest.raises(CouchdiscoverError, match=message):
        kubernetes.discover(own=True).topology()


def test_a_template_with_which_no_pod_can_start(kubernetes):
    """If a pod is Ready, the template works, unless it was changed later."""
    container = {"name": "couchdb", "image": "couchdb", "securityContext": {"runAsNonRoot": True}}
    template = {"spec": {"containers": [container]}}
    kubernetes.change(spec={"template": template}, status={"readyReplicas": 0})
    assert "runAsUser: 5984" in str(kubernetes.discover().topology().start_obstacle)
    kubernetes.change(status={"readyReplicas": 1})
    assert kubernetes.discover().topology().start_obstacle is None
    kubernetes.change(**rolling({}, readyReplicas=2))
    assert "runAsUser: 5984" in str(kubernetes.discover().topology().start_obstacle)


HOOK = {"postStart": {"exec": {"command": ["sh", "-c", "exec timeout 130 couchdiscover run"]}}}


@pytest.mark.parametrize(
    ("image", "lifecycle", "context", "obstacle"),
    [
        ("localhost/couchdiscover/couchdb:1.0.0", {}, {"runAsUser": 1000}, "vm.args"),
        ("example.com/team/db:1", HOOK, {"runAsUser": 1000}, "vm.args"),
        ("example.com/team/db:1", HOOK, {"runAsNonRoot": True}, ""),
        ("example.com/team/db:1", {}, {"runAsUser": 1000}, ""),
    ],
    ids=["by its name", "by the hook", "it does not start as root", "an unknown image"],
)
def test_the_image_for_hooks(image, lifecycle, context, obstacle):
    container = parse({"name": "couchdb", "image": image, "lifecycle": lifecycle}, Container)
    found = images.start_obstacle(container, context, {}, {"NODENAME": "set"}.get)
    assert obstacle in found
    assert bool(found) == bool(obstacle)


@pytest.mark.parametrize("image", ["couchdb:3", "example.com/own:1"], ids=["official", "own"])
@pytest.mark.parametrize(
    "idle",
    [["tini", "sleep", "infinity"], ["sh", "-c", "trap 'exit 0' TERM; sleep infinity & wait"]],
    ids=["README", "a script"],
)
def test_an_idle_container_is_not_couchdb(image, idle):
    pod = {
        "initContainers": [{"name": "db", "image": image, "restartPolicy": "Always"}],
        "containers": [{"name": "idle", "image": "couchdb", "command": idle}],
    }
    parsed = parse({"spec": {"template": {"spec": pod}}}, statefulset.StatefulSet)
    assert parsed.container(None).name == "db"


def add_container(kubernetes, place, **fields):
    """Adds a container with couchdiscover's image to ``containers`` or ``initContainers``."""
    changed = kubernetes.api.get("StatefulSet", "couch", "couchdb")
    container = {"name": "join", "image": "example.com/couchdiscover:1", **fields}
    changed["spec"]["template"]["spec"].setdefault(place, []).append(container)
    kubernetes.api.put(changed)


def refuses_container(discovery):
    try:
        discovery.topology()
    except InvalidConfig as error:
        return "Container join only runs couchdiscover" in str(error)
    return False


@cases(
    ("the image's own command", {}, True),
    ("arguments", {"args": ["run", "--timeout=1m"]}, True),
    ("a module", {"command": ["python3", "-m", "couchdiscover"]}, True),
    ("a shell", {"command": ["sh", "-c", "exec couchdiscover run\n"]}, True),
    ("a wrapper", {"command": ["sh", "-c", "couchdiscover run && sleep infinity"]}, False),
    ("idle tools", {"command": ["sleep", "infinity"]}, False),
    ("another command", {"args": ["check"]}, False),
)
def test_run_as_an_ordinary_container(kubernetes, fields, is_refused):
    add_container(kubernetes, "containers", **fields)
    assert refuses_container(kubernetes.discover(own=True)) is is_refused
    assert not refuses_container(kubernetes.discover()), "a Job"


def test_run_as_a_native_sidecar(kubernetes):
    add_container(kubernetes, "initContainers", restartPolicy="Always")
    assert refuses_container(kubernetes.discover(own=True))


@cases(
    ("an old pod", rolling({}, updatedReplicas=1), False),
    ("a new pod", rolling({}, updatedReplicas=2), True),
    ("OnDelete", rolling({"type": "OnDelete"}, updatedReplicas=2), False),
    ("not counted", rolling({}, updatedReplicas=3, observedGeneration=0), False),
)
def test_an_ordinary_container_during_a_rollout(kubernetes, rollout, is_refused):
    """In an old pod, this process could be an initContainer. It runs in the second of three."""
    add_container(kubernetes, "containers")
    kubernetes.change(**rollout)
    assert refuses_container(kubernetes.discover(own=True)) is is_refused


def test_the_dns_policy_does_not_hide_a_missing_service(kubernetes):
    kubernetes.change(spec={"template": {"spec": {"dnsPolicy": "Default"}}})
    kubernetes.api.remove("Service", "couch", "couchdb")
    assert "does not exist" in str(kubernetes.discover().topology().service_problem)


# --- addresses ---


def test_a_pod_with_the_same_name_in_another_namespace(kubernetes):
    """Manually written Endpoints may contain one, and Kubernetes mirrors them to slices."""
    slices = recorded("endpointslices-5-all-ready")
    slices["items"][0]["endpoints"][0]["targetRef"]["namespace"] = "elsewhere"
    kubernetes.publish(slices)
    assert addresses(kubernetes.discover())["couchdb-1"] == ""


@pytest.mark.parametrize("maker", [None, "", "endpointslice-controller.karmada.io"])
def test_slices_of_another_kubernetes_cluster_are_ignored(kubernetes, maker):
    """Tools that share Services between clusters add slices with the same pod names."""
    slices = recorded("endpointslices-5-all-ready")
    theirs, label = slices["items"][0], "endpointslice.kubernetes.io/managed-by"
    theirs["metadata"]["name"] = "imported"
    theirs["metadata"]["labels"][label] = maker
    if maker is None:
        del theirs["metadata"]["labels"][label]
    theirs["endpoints"][0]["addresses"] = ["10.9.9.9"]
    kubernetes.publish(slices)
    assert addresses(kubernetes.discover()) == {pod: f"{ip}:5984" for pod, ip in PUBLISHED.items()}


def only_endpoints(kubernetes, name):
    """Forbids what a Role for 0.2.4 does not grant. Puts recorded Endpoints, and returns them."""
    kubernetes.api.forbid("list", "endpointslices")
    kubernetes.api.forbid("get", "services")
    endpoints = recorded(name)
    endpoints["metadata"] = {"name": "couchdb", "namespace": "couch"}
    kubernetes.api.put(endpoints)
    return endpoints


@pytest.mark.parametrize(
    ("name", "hides_unready_pods"),
    [
        ("endpoints-2-init-running", False),
        ("endpoints-5-all-ready", False),
        ("endpoints-nopublish-2-init-running", True),
        ("endpoints-nopublish-4-one-ready", True),
    ],
)
def test_endpoints_if_slices_are_forbidden(kubernetes, name, hides_unready_pods):
    only_endpoints(kubernetes, name)
    assert addresses(kubernetes.discover()) == {pod: f"{ip}:5984" for pod, ip in PUBLISHED.items()}
    topology = kubernetes.discover().topology()
    assert (topology.warnings, topology.hides_unready_pods) == ((), hides_unready_pods)
    assert not any(pod.may_be_unlisted for pod in topology.expected)


@pytest.mark.parametrize(
    ("name", "expected"),
    [
        ("endpointslices-4-one-ready", [False, False, True]),
        ("endpoints-nopublish-4-one-ready", [False, False, True]),
        pytest.param("endpoints-4-one-ready", [None] * 3, id="v1 Endpoints list all pods as ready"),
        ("endpointslices-0-noset", [None] * 3),
    ],
)
def test_a_pod_counts_as_ready_only_if_the_service_shows_it(kubernetes, name, expected):
    if name.startswith("endpointslices"):
        kubernetes.publish(recorded(name))
    else:
        only_endpoints(kubernetes, name)
    kubernetes.change(status={"readyReplicas": 1})
    topology = kubernetes.discover().topology()
    assert sorted(map(topology.is_ready, topology.pod_names), key=bool) == expected


def test_endpoints_if_the_api_has_no_slices(kubernetes):
    only_endpoints(kubernetes, "endpoints-5-all-ready")
    missing = Response(404, recorded("status-404-group"))
    kubernetes.api.intercept = lambda request, handle: (
        missing if "discovery.k8s.io" in request.path else handle(request)
    )
    assert addresses(kubernetes.discover())["couchdb-0"] == "10.244.0.12:5984"


def test_endpoints_with_several_subsets(kubernetes):
    endpoints = only_endpoints(kubernetes, "variant-endpoints-two-subsets")
    for ordinal, subset in enumerate(endpoints["subsets"]):
        subset["addresses"][0]["targetRef"] |= {"namespace": "couch", "name": f"couchdb-{ordinal}"}
    kubernetes.api.put(endpoints)
    found = list(addresses(kubernetes.discover()).values())
    assert found == ["10.244.0.32:8002", "10.244.0.31:8001", ""]


@pytest.mark.parametrize(
    ("name", "status", "may_be_unlisted"),
    [
        ("endpoints-1-pending", {"readyReplicas": 0}, False),
        ("endpoints-0-noset", {"readyReplicas": 3}, True),  # the selector misses the pods
        ("endpoints-nopublish-8-one-terminating", {"readyReplicas": 2}, False),  # pending
        ("endpoints-nopublish-8-one-terminating", {"readyReplicas": 2, "updatedReplicas": 2}, True),
    ],
)
def test_a_pod_that_endpoints_omit_may_run(kubernetes, name, status, may_be_unlisted):
    only_endpoints(kubernetes, name)
    kubernetes.change(status=status)
    pods = kubernetes.discover().topology().expected
    assert {pod.may_be_unlisted for pod in pods if not pod.addresses} == {may_be_unlisted}


def test_endpoints_omit_the_pod_of_a_scale_down(kubernetes):
    only_endpoints(kubernetes, "endpoints-nopublish-5-all-ready")
    kubernetes.api.put(recorded("statefulset-9-scaling-down"))
    assert kubernetes.discover().topology().departing_pods == ("couchdb-3",)


def test_endpoints_list_a_published_terminating_pod(kubernetes):
    only_endpoints(kubernetes, "endpoints-8-one-terminating")
    kubernetes.change(status={"updatedReplicas": 2})
    pods = kubernetes.discover().topology().expected
    assert all(pod.addresses and not pod.may_be_unlisted for pod in pods)


@pytest.mark.parametrize("is_forbidden", [True, False], ids=["403", "404"])
def test_dns_names_are_the_last_resort(kubernetes, is_forbidden):
    kubernetes.api.forbid("list", "endpointslices")
    if is_forbidden:
        kubernetes.api.forbid("get", "endpoints")
    topology = kubernetes.discover().topology()
    address = str(topology.expected[2].addresses[0])
    assert address == "couchdb-2.couchdb.couch.svc.cluster.local:5984"
    assert all(pod.may_be_unlisted for pod in topology.expected)
    assert any("DNS names" in warning for warning in topology.warnings)


@pytest.mark.parametrize(
    ("ports", "options", "expected"),
    [
        ({"metrics": 9100, "http": 80, "couchdb": 15984}, {}, 80),
        ({"a": 6984, "b": 5984}, {"scheme": "https"}, 6984),
        ({"couchdb": 1}, {"port": 7000}, 7000),
    ],
)
def test_the_port_comes_from_the_options_or_the_endpoint_slice(
    kubernetes, ports, options, expected
):
    slices = recorded("endpointslices-5-all-ready")
    slices["items"][0]["ports"] = [{"name": name, "port": port} for name, port in ports.items()]
    kubernetes.publish(slices)
    assert addresses(kubernetes.discover(**options))["couchdb-0"].endswith(f":{expected}")


# --- the administrator ---

OFFICIAL = {"COUCHDB_USER": "image", "COUCHDB_PASSWORD": "image-pw"}
OURS = {"COUCHDB_ADMIN_USER": "ours", "COUCHDB_ADMIN_PASS": "ours-pw"}
ADMIN = from_secret("COUCHDB_USER", "adminUsername")


OPTIONAL_USER = from_secret("COUCHDB_USER", "no", optional=True)


@cases(
    ("our variables come first", OURS | OFFICIAL, [], "ours:ours-pw"),
    ("our environment comes before the container", OFFICIAL, literals(**OURS), "image:image-pw"),
    ("an incomplete pair", {}, literals(**OFFICIAL, COUCHDB_ADMIN_USER="half"), "image:image-pw"),
    ("from a Secret, as recorded", {}, None, f"admin:{PASSWORD}"),
    # as the kubelet resolves variables
    ("dollar signs", {}, [ADMIN, *literals(COUCHDB_PASSWORD="$1-$$-")], "admin:$1-$-"),
    ("an optional key is missing", {}, [*literals(**OFFICIAL), OPTIONAL_USER], "image:image-pw"),
)
def test_credentials_come_from_our_variables_or_the_statefulset(kubernetes, own, env, expected):
    kubernetes.change(env=env)
    credentials = kubernetes.discover(environment=own).credentials()
    assert f"{credentials.user}:{credentials.password}" == expected
    assert credentials.password not in repr(credentials)
    if credentials.user in own.values():
        assert kubernetes.api.requests == []


UNREADABLE = {"COUCHDB_PASSWORD_FILE": "/lost", "COUCHDB_ADMIN_PASS_FILE": "/"}


@cases(
    (
        "an empty password",
        OFFICIAL | {"COUCHDB_PASSWORD": ""},
        "its COUCHDB_PASSWORD is missing or",
    ),
    ("no user", {"COUCHDB_PASSWORD": "x"}, "has COUCHDB_PASSWORD, but its COUCHDB_USER is missing"),
    ("an unreadable file", OFFICIAL | UNREADABLE, "Cannot read / .*: Is a directory"),
    ("a colon in the user name", {"COUCHDB_USER": "a:b", "COUCHDB_PASSWORD": "x"}, "no colon"),
)
def test_the_container_does_not_stand_in_for_our_invalid_credentials(kubernetes, own, message):
    with pytest.raises(CouchdiscoverError, match=message):
        kubernetes.discover(environment=own).credentials()


@cases(
    ("no credentials", [], "neither couchdiscover nor container couchdb has"),
    ("a key is missing", [from_secret("COUCHDB_USER", "no")], "Secret couchdb has no key 'no'"),
    ("an invalid name", [from_secret("COUCHDB_USER", name="../x")], "Invalid Secret name '../x'"),
    ("no Secret", [from_secret("COUCHDB_USER", name="later")], "Cannot find secrets/later"),
)
def test_unusable_credentials_of_the_container(kubernetes, env, message):
    kubernetes.change(env=env)
    with pytest.raises(CouchdiscoverError, match=message):
        kubernetes.discover().credentials()


def test_a_byte_order_mark_is_kept_and_named(kubernetes, tmp_path):
    (tmp_path / "password").write_text("secret\r\n", encoding="utf-8-sig")
    own = {"COUCHDB_USER": "admin", "COUCHDB_PASSWORD_FILE": str(tmp_path / "password")}
    credentials = kubernetes.discover(environment=own).credentials()
    assert credentials.password == "\N{BOM}secret"
    assert "COUCHDB_PASSWORD has a byte order mark" in credentials.source


def test_a_secrets_value_that_is_not_utf_8_is_not_missing(kubernetes, monkeypatch):
    secret = Data(data={"adminUsername": "YQ==", "adminPassword": "/w=="})
    monkeypatch.setattr(Kube, "data", lambda *_: secret)
    with pytest.raises(InvalidConfig, match=r"Secret couchdb.*must be UTF-8"):
        kubernetes.discover().credentials()


def from_field(variable, path):
    return {"name": variable, "valueFrom": {"fieldRef": {"fieldPath": path}}}


def password(value):
    return {"name": "COUCHDB_PASSWORD", "value": value}


@cases(
    ("nested references", [*literals(A="a", B="$(A)b"), password("$(B)-$(A)")], "ab-a"),
    ("escaped references", [*literals(A="a"), password("x$$(A)$$$(A)")], "x$(A)$a"),
    ("replaced only once", [*literals(A="$$(B)", B="b"), password("x$(A)")], "x$(B)"),
    ("defined later", [password("x$(A)"), *literals(A="later")], "x$(A)"),
    ("defined again later", [*literals(A="1"), password("$(A)"), *literals(A="2")], "1"),
    ("a reference to itself", [password("a"), password("$(COUCHDB_PASSWORD)b")], "ab"),
    ("empty and malformed references", [*literals(A=""), password("x$(A)$()$(A$$")], "x$()$(A$"),
    ("from a Secret", [from_secret("A", "adminPassword"), password("$(A)!")], f"{PASSWORD}!"),
    (
        "an optional key is missing",
        [from_secret("A", "no", optional=True), password("x$(A)")],
        "x$(A)",
    ),
    ("from envFrom", [password("$(FROM_KEY)")], "a$(COUCHDB_USER)$$"),
    ("the namespace", [from_field("A", "metadata.namespace"), password("$(A)")], "couch"),
    ("an unused field", [from_field("A", "status.podIP"), password("a")], "a"),
    ("the IP", [from_field("A", "status.podIP"), password("$(A)")], re.compile("on status.podIP")),
    ("the name", [from_field("A", "metadata.name"), password("$(A)")], re.compile("metadata.name")),
    ("a host", [password("$(DB_SERVICE_HOST)")], re.compile("variable of a Service")),
    ("a port", [password("$(DB_PORT_5984_TCP_ADDR)")], re.compile("variable of a Service")),
    ("defined, but named like a port", [*literals(DB_PORT="1"), password("$(DB_PORT)")], "1"),
)
def test_references_to_other_variables(kubernetes, env, expected):
    """The Secret ``unused`` does not exist, so a request for it would fail."""
    kubernetes.put("ConfigMap", "values", data={"KEY": "a$(COUCHDB_USER)$$"})
    container = {
        "name": "couchdb",
        "envFrom": [
            {"prefix": "FROM_", "configMapRef": {"name": "values"}},
            {"prefix": "UNUSED_", "secretRef": {"name": "unused"}},
        ],
        "env": [from_secret("UNUSED", name="unused"), ADMIN, *env],
    }
    kubernetes.change(spec={"template": {"spec": {"containers": [container]}}})
    if isinstance(expected, str):
        assert kubernetes.discover().credentials().password == expected
    else:
        with pytest.raises(InvalidConfig, match=expected):
            kubernetes.discover().credentials()


@pytest.mark.parametrize(
    "value",
    [
        "${HIDDEN}",
        "prod-${HIDDEN:-x}",
        "$(HIDDEN)",
        "{{ .Values.HIDDEN }}",
        "ENC[AES256_GCM,data:HIDDEN,type:str]",
        "vault:secret/data/db#HIDDEN",
        "ref+awssecrets://db/HIDDEN",
        "<path:db#HIDDEN>",
    ],
)
def test_a_placeholder_for_a_password(kubernetes, value):
    kubernetes.change(env=[ADMIN, password(value)])
    discovery = kubernetes.discover()
    (warning,) = discovery.topology().warnings
    assert "COUCHDB_PASSWORD of container couchdb looks like a placeholder" in warning
    credentials = discovery.credentials()
    assert credentials.password == value
    assert "likely cause" in credentials.source
    assert "HIDDEN" not in warning + credentials.source
    with pytest.raises(InvalidConfig, match="placeholder"):
        kubernetes.discover(environment={REHEARSAL_VARIABLE: "1"}).credentials()
    assert kubernetes.discover(environment=OURS).topology().warnings == ()


@pytest.mark.parametrize("value", ["pa$$(ss)", "a{b}c", "x[1]", "a:b", "q/Zk+9==", "<3", "${"])
def test_passwords_that_are_not_placeholders(kubernetes, value):
    own = OURS | {"COUCHDB_ADMIN_PASS": value}
    assert kubernetes.discover(environment=own).topology().warnings == ()


def test_a_placeholder_for_a_user_is_not_blamed_on_its_colon(kubernetes):
    kubernetes.change(env=literals(COUCHDB_USER="vault:db#user", COUCHDB_PASSWORD="x"))
    with pytest.raises(InvalidConfig, match="COUCHDB_USER of container couchdb looks like a"):
        kubernetes.discover().credentials()


def test_the_cookie_variable_of_the_predecessor(kubernetes):
    kubernetes.change(env=[])
    kubernetes.change(env=literals(ERLANG_COOKIE="c"))
    (warning,) = kubernetes.discover().topology().warnings
    assert "Set COUCHDB_ERLANG_COOKIE instead" in warning


def variables(**values):
    return {"env": literals(**values)}


def mounting(path):
    return {"volumeMounts": [{"mountPath": f"/opt/couchdb/{path}"}]}


TWICE = "-setcookie a -setcookie a"


@cases(
    ("an unused variable", variables(ERLANG_COOKIE="c"), True),
    ("in ERL_FLAGS", variables(ERLANG_COOKIE="c", ERL_FLAGS="-setcookie $(ERLANG_COOKIE)"), False),
    (
        "an unused variable and -setcookie twice",
        variables(ERLANG_COOKIE="c", ERL_FLAGS=TWICE),
        True,
    ),
    ("in args", variables(ERLANG_COOKIE="c") | {"args": ["start ${ERLANG_COOKIE}"]}, False),
    ("nothing", {}, True),
    ("the official variable", variables(COUCHDB_ERLANG_COOKIE="c", ERL_FLAGS=TWICE), False),
    ("-setcookie once", variables(ERL_FLAGS="-setcookie a"), False),
    ("-setcookie twice", variables(ERL_FLAGS=TWICE), True),
    ("ERL_FLAGS from a Secret", {"env": [from_secret("ERL_FLAGS")]}, False),
    ("another variable from a Secret", {"env": [from_secret("COUCHDB_USER")]}, True),
    ("envFrom", {"envFrom": [{"secretRef": {"name": "couchdb"}}]}, False),
    ("-args_file", {"args": ["-args_file", "/flags"]}, False),
    ("another image", {"image": "bitnami/couchdb:3"}, False),
    ("etc is mounted", mounting("etc"), False),
    ("vm.args is mounted", mounting("etc/vm.args"), False),
    ("local.d is mounted", mounting("etc/local.d"), True),
)
def test_a_container_lacks_a_cookie_if_no_setting_passes_one_to_erlang(changes, lacks_cookie):
    container = parse({"name": "couchdb", "image": "couchdb", **changes}, Container)
    assert images.lacks_cookie(container) is lacks_cookie


@pytest.mark.parametrize(
    ("volume", "mount", "expected"),
    [
        ({"persistentVolumeClaim": {"claimName": "c"}}, {}, (True, "persistentVolumeClaim")),
        ({"nfs": {"server": "s", "path": "/"}}, {}, (True, "nfs")),
        ({"nfs": {"server": "s", "path": "/"}}, {"subPathExpr": "$(POD_NAME)"}, (True, "")),
        ({"hostPath": {"path": "/srv"}}, {}, (None, "hostPath")),
        ({"emptyDir": {}}, {}, (False, "")),
        (None, {}, (True, "")),  # from volumeClaimTemplates
        ({"nfs": {}}, {"mountPath": "/opt/couchdb/database"}, (False, "")),
    ],
)
def test_where_the_data_is(volume, mount, expected):
    mounts = [{"name": "v", "mountPath": "/opt/couchdb/data", **mount}]
    pod = {"volumes": [{"name": "v", **volume}] if volume else []}
    spec = {
        "template": {"spec": pod},
        "volumeClaimTemplates": [] if volume else [{"metadata": {"name": "v"}}],
    }
    container = parse({"name": "couchdb", "volumeMounts": mounts}, Container)
    volumes = parse({"spec": spec}, statefulset.StatefulSet).volumes(container)
    found = Topology("db", "couchdb", "couchdb", (), volumes=volumes).volume("/opt/couchdb/data")
    assert (found.persistent, found.shared) == expected


@pytest.mark.parametrize(
    ("expression", "is_shared"),
    [
        ("data", True),
        ("$(NAMESPACE)/$(FIXED)/$(SECRET)", True),
        ("$(WITH_NAMESPACE)", True),
        ("$(NAMESPACE)/$(POD)", False),
        ("$(WITH_POD)", False),
        ("$(UNKNOWN)", False),
    ],
)
def test_a_sub_path_is_shared_if_it_is_the_same_in_all_pods(expression, is_shared):
    env = [
        from_field("POD", "metadata.name"),
        from_field("NAMESPACE", "metadata.namespace"),
        {"name": "FIXED", "value": "couchdb"},
        {"name": "SECRET", "valueFrom": {"secretKeyRef": {"name": "s", "key": "k"}}},
        {"name": "WITH_POD", "value": "a-$(POD)"},
        {"name": "WITH_NAMESPACE", "value": "a-$(NAMESPACE)"},
    ]
    mounts = [{"name": "v", "mountPath": "/data", "subPathExpr": expression}]
    container = parse({"name": "couchdb", "env": env, "volumeMounts": mounts}, Container)
    spec = {"template": {"spec": {"volumes": [{"name": "v", "nfs": {}}]}}}
    volumes = parse({"spec": spec}, statefulset.StatefulSet).volumes(container)
    assert bool(volumes["/data"].shared) is is_shared


# --- which StatefulSet ---

HOST = "my-couch-2"
IN_POD = {"environment": {"KUBERNETES_SERVICE_HOST": "10.0.0.1"}}


def pod_in(namespace):
    return {"environment": {"POD_NAME": "c-0", "POD_NAMESPACE": namespace}}


@cases(
    ("in a pod", HOST, IN_POD, "my-couch couch my-couch-2 searched.example"),
    ("in a pod, for all pods", HOST, IN_POD | {"scope": Scope.STATEFULSET}, "my-couch couch None"),
    ("in another's pod", HOST, IN_POD | {"statefulset": "x"}, "x couch None searched.example"),
    ("outside the Kubernetes cluster", HOST, {}, "Set --statefulset"),
    ("POD_NAME and POD_NAMESPACE", "x-1", pod_in("couch"), "c couch c-0 searched.example"),
    ("the context's namespace wins", "x-1", pod_in("runners"), "c couch None searched.example"),
    ("a Job", "job-x2k", {"statefulset": "c"}, "c couch None searched.example"),
    ("a Job without --statefulset", "job-x2k", {}, "Set --statefulset"),
    ("a Job as a pod", "job-x2k", {"statefulset": "c", "scope": Scope.POD}, "job-x2k is not a pod"),
)
def test_the_statefulset_namespace_and_cluster_domain_are_inferred(
    kubernetes, monkeypatch, host, options, expected
):
    """From the host name, the options and the search list in /etc/resolv.conf."""
    monkeypatch.setattr(socket, "gethostname", lambda: host)
    monkeypatch.setattr(target, "RESOLV_CONF", kubernetes.config.with_name("resolv.conf"))
    target.RESOLV_CONF.write_text("search db.svc.searched.example svc.searched.example example\n")
    try:
        result = find_target(Settings(**options), kubernetes.kube())
        own = result.own_pod and result.own_pod.pod
        text = f"{result.statefulset} {result.namespace} {own} {result.cluster_domain}"
    except InvalidConfig as error:
        text = str(error)
    assert expected in text

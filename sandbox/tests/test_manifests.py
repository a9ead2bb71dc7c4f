"""Guards against a rehearsal (``demo --manifest``) that misreads the user's manifests.

The rehearsal must work out a container's variables and mounted files, and how CouchDB would start
with them: its node name, version, zone, Erlang cookie and order of ini files.
"""

import msgspec
import pytest

from couchdiscover.couch.releases import NEWEST
from couchdiscover_sandbox.image import parse_ini, read_startup
from couchdiscover_sandbox.invocations import in_template
from couchdiscover_sandbox.kubelet import NotStartedError, PodContext
from couchdiscover_sandbox.manifests import MAX_BYTES, ManifestError, Manifests, add
from couchdiscover_sandbox.objects import Container, PodSpec
from tests.support.cases import cases

HOSTS = ("couchdb-0.couchdb.db.svc.cluster.local", "couchdb-0")
FULL = f"couchdb@{HOSTS[0]}"
CREDENTIALS = {"COUCHDB_USER": "admin", "COUCHDB_PASSWORD": "x"}
ETC = "/opt/couchdb/etc"

OBJECTS = """
apiVersion: v1
kind: Secret
metadata: {name: s}
data: {b: c2VjcmV0}
stringData: {a: plain}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: c}
data: {A: from the map, x.ini: "[a]"}
"""


def manifests(text=OBJECTS):
    result = Manifests()
    add(result, text, "a test", "db")
    return result


def container(**fields):
    return msgspec.convert({"name": "couchdb", "image": "couchdb:3.5.2", **fields}, Container)


# --- reading ---

ALIASES = "a0: &a0 [x]\n" + "".join(f"a{n + 1}: &a{n + 1} [*a{n}, *a{n}]\n" for n in range(40))
NO_SELECTOR = """{apiVersion: apps/v1, kind: StatefulSet, metadata: {name: s},
    spec: {template: {spec: {containers: []}}}}"""


@cases(
    ("invalid YAML", "a: b: c", "Invalid YAML in a test, line 1"),
    ("plain text", "just text", "Not a Kubernetes object"),
    ("no name", "{kind: Secret, apiVersion: v1}", "metadata.name"),
    ("invalid base64", OBJECTS.replace("c2VjcmV0", "not-base64!"), "so it belongs in stringData"),
    (
        "a number in a ConfigMap",
        OBJECTS.replace("from the map", "12"),
        "must be text, not a whole number",
    ),
    (
        "a kind in lower case",
        "{apiVersion: apps/v1, kind: Statefulset}",
        "Write StatefulSet instead",
    ),
    ("a misspelled kind", "{apiVersion: v1, kind: Secrte}", "Unknown kind 'Secrte'"),
    ("Latin-1", "name: Müller".encode("latin-1"), "Save it as UTF-8"),
    ("a space in base64", OBJECTS.replace("c2Vj", "c2 Vj"), "Secret s"),
    ("no selector", NO_SELECTOR, "spec.selector is missing"),
    ("aliases that expand", ALIASES, "it exceeds"),
    ("aliases of a long text", f"[&a {'x' * 10**6}{', *a' * 100}]", "it exceeds"),
    ("an alias of itself", "a: &a [*a]", "it exceeds"),
    ("deep nesting", "[" * 200 + "]" * 200, "it exceeds"),
    ("a large file", "#" * (MAX_BYTES + 1), "it exceeds"),
)
def test_an_invalid_manifest_raises_an_error_that_names_the_problem(text, problem):
    with pytest.raises(ManifestError) as caught:
        manifests(text)
    assert problem in str(caught.value)
    assert "not-base64" not in str(caught.value), "it could be a password"


def test_a_placeholder_in_a_secret_is_kept():
    placeholder = "ENC[AES256_GCM,data:AA]"
    result = manifests(OBJECTS.replace("c2VjcmV0", f"'{placeholder}'"))
    assert result.texts("Secret", "db", "s") == {"a": "plain", "b": placeholder}


def test_a_list_from_kubectl_get():
    text = """{apiVersion: v1, kind: List, items: [{apiVersion: v1, kind: Secret, data: null,
        metadata: {name: s, namespace: n, uid: u, labels: {a: =}}}]}"""
    (secret,) = manifests(text).objects.values()
    assert secret["metadata"] == {"name": "s", "namespace": "n", "labels": {"a": "="}}


# --- the kubelet ---


def reference(kind, key, **fields):
    name = {"secretKeyRef": "s", "configMapKeyRef": "c"}[kind]
    return {"valueFrom": {kind: {"name": name, "key": key, **fields}}}


@cases(
    ("references", {"value": "$(POD)-$(A)-$(LATER)-$$(A)"}, "couchdb-0-from the map-$(LATER)-$(A)"),
    ("a plain key of a Secret", reference("secretKeyRef", "a"), "plain"),
    ("an encoded key of a Secret", reference("secretKeyRef", "b"), "secret"),
    ("a key of a ConfigMap", reference("configMapKeyRef", "A"), "from the map"),
    ("an optional key is missing", reference("secretKeyRef", "none", optional=True), None),
    ("no value", {}, ""),
)
def test_a_variable_is_resolved_from_its_value_or_reference(entry, value):
    context = PodContext(manifests(), "db", {"metadata.name": "couchdb-0"})
    pod = {"name": "POD", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}}
    env = [pod, {"name": "X", **entry}, {"name": "LATER", "value": "1"}]
    variables = context.environment(container(envFrom=[{"configMapRef": {"name": "c"}}], env=env))
    assert variables.get("X") == value


@pytest.mark.parametrize(
    "entry", [reference("secretKeyRef", "none"), reference("configMapKeyRef", "none")]
)
def test_a_reference_to_a_missing_key(entry):
    with pytest.raises(NotStartedError, match="no key 'none'"):
        PodContext(manifests(), "db", {}).environment(container(env=[{"name": "X", **entry}]))


def test_config_map_mounts_become_files_and_other_mounts_are_unknown():
    volume = {"name": "v", "configMap": {"name": "c"}}
    pod = msgspec.convert({"containers": [], "volumes": [volume]}, PodSpec)
    mounts = [
        {"name": "v", "mountPath": "/one/file.ini", "subPath": "x.ini"},
        {"name": "v", "mountPath": "/folder"},
        {"name": "data", "mountPath": "/data/"},
    ]
    files, unknown = PodContext(manifests(), "db", {}).files(container(volumeMounts=mounts), pod)
    assert files == {
        "/one/file.ini": "[a]",
        "/folder/": "",
        "/folder/A": "from the map",
        "/folder/x.ini": "[a]",
    }
    assert unknown == ["/data"]


# --- the image ---


def start(environment, files=None, **fields):
    return read_startup(container(**fields), {**CREDENTIALS, **environment}, files or {}, [], HOSTS)


@pytest.mark.parametrize(
    ("environment", "args", "name", "crash"),
    [
        ({}, [], "nonode@nohost", ""),
        ({"NODENAME": HOSTS[0]}, [], FULL, ""),
        ({"ERL_FLAGS": " -name couchdb "}, [], FULL, ""),
        ({"NODENAME": "a.b"}, ["-name", "x@c.d"], "couchdb@a.b", ""),  # the first one counts
        ({"ERL_AFLAGS": "-name y@e.f"}, ["-name", "x@c.d"], "y@e.f", ""),
        ({"ERL_FLAGS": "-sname couchdb"}, [], "couchdb@couchdb-0", ""),
        ({"ERL_FLAGS": "-sname a@b.c"}, [], "a@b.c", "must not contain a dot"),
        ({"NODENAME": "a b"}, [], "couchdb@a", ""),
        ({"NODENAME": "a@b"}, [], "couchdb@a@b", "the form name@host"),
        ({"COUCHDB_PASSWORD": ""}, [], "nonode@nohost", "without an administrator"),
        ({"NODENAME": "a.b", "COUCHDB_ERLANG_COOKIE": "monster"}, [], "couchdb@a.b", "monster"),
    ],
)
def test_variables_and_flags_set_the_node_name_or_crash_the_node(environment, args, name, crash):
    startup = start(environment, args=args)
    assert startup.name == name
    assert crash in startup.crash
    assert bool(crash) == bool(startup.crash)


@pytest.mark.parametrize(
    ("image", "version"),
    [
        ("couchdb:3.5.2", "3.5.2"),
        ("docker.io/library/couchdb:3.4", "3.4"),
        ("couchdb:2.3.1", "2.3.1"),
        ("couchdb", NEWEST),
        ("couchdb:3.5", NEWEST),
        ("example.com:5000/mirror/couchdb:3.4.3", "3.4.3"),
        ("example.com/docker.io/library/couchdb:2.3.1", "2.3.1"),
        ("example.com/own/couchdb:3.4.3", "3.4.3"),
        ("example.com/own/couchdb:3.1.0", NEWEST),
        ("example.com/own/couchdb:4.5.0", NEWEST),
        ("example.com/couchdb:1.0.0-couchdb3.5.2.1", "3.5.2"),
        ("example.com/fabric-couchdb/couchdb:2.5.4", NEWEST),  # the version of another program
    ],
)
def test_the_version_comes_from_the_image_tag_or_is_the_default(image, version):
    assert start({}, image=image).version == version


@cases(
    ("short names", "3.5.3", "jwt, cookie", False),
    ("short names too early", "3.5.2", "jwt, cookie", True),
    ("mixed too early", "3.5.2", "{chttpd_auth, jwt_authentication_handler}, cookie", True),
    ("a long name", "3.5.2", "{chttpd_auth, jwt_authentication_handler}", False),
)
def test_short_names_of_handlers_crash_an_older_release(version, handlers, crashes):
    files = {"/opt/couchdb/etc/local.ini": f"[chttpd]\nauthentication_handlers = {handlers}"}
    crash = start({}, files, image=f"couchdb:{version}").crash
    assert ("short names" in crash) is crashes


@pytest.mark.parametrize(("version", "zone"), [("3.4.3", None), ("3.5.0", None), ("3.5.1", "")])
def test_an_empty_zone_variable_sets_a_zone_from_3_5_1_on(version, zone):
    """A version that reads COUCHDB_ZONE treats even an empty value as a zone."""
    assert start({"COUCHDB_ZONE": ""}, image=f"couchdb:{version}").zone == zone


def test_a_single_setcookie_flag_overrides_the_cookie_variable():
    """Erlang ignores a flag that is given twice, even with the same value."""
    variable, twice = {"COUCHDB_ERLANG_COOKIE": "v"}, {"ERL_FLAGS": "-setcookie f -setcookie f"}
    assert start(variable).cookie == "v"
    assert start({**variable, "ERL_FLAGS": "-setcookie f"}).cookie == "f"
    assert start({**variable, **twice}).cookie == "v"
    assert start(twice).cookie != start(twice).cookie, "each container generates its own"


def test_without_a_cookie_each_container_generates_its_own():
    for variables in ({}, {"COUCHDB_ERLANG_COOKIE": ""}):
        assert start(variables).cookie != start(variables).cookie


@pytest.mark.parametrize("mount", ["/opt/couchdb/.erlang.cookie", ETC, f"{ETC}/vm.args"])
def test_a_cookie_that_we_cannot_see_is_listed_as_not_simulated(mount):
    first, second = (read_startup(container(), CREDENTIALS, {}, [mount], HOSTS) for _ in range(2))
    assert first.cookie == second.cookie
    assert "Erlang cookie" in " ".join(first.notes)


def test_later_ini_files_override_earlier_ones():
    files = {
        f"{ETC}/local.d/a.ini": "[x]\na = 3\n",
        f"{ETC}/default.d/b.ini": "[x]\na = 1\nb = 1\n",
        f"{ETC}/local.ini": "[x]\na = 2\nc = 2 ; a comment\n;d = 2\n",
    }
    settings = start({"COUCHDB_SECRET": "s"}, files).settings
    assert settings["x"] == {"a": "3", "b": "1", "c": "2"}
    assert settings["chttpd"] == {"bind_address": "any"}
    assert settings["chttpd_auth"] == {"secret": "s"}
    startup = start({}, {**files, f"{ETC}/default.d/": ""})
    assert startup.is_local, "a folder mounted there hides the image's file"
    assert parse_ini("a = 1\n[b]\nc=d = e\n") == {"b": {"c": "d = e"}}


# --- calls of couchdiscover ---


@pytest.mark.parametrize(
    ("part", "fields", "kind"),
    [
        ("initContainers", {"image": "ghcr.io/x/couchdiscover:1"}, "initContainer"),
        ("initContainers", {"command": ["sh", "-c", "couchdiscover run"]}, "initContainer"),
        ("containers", {"image": "couchdiscover", "args": ["--timeout=1h"]}, "container"),
        ("containers", {"image": "couchdiscover", "args": ["check"]}, None),
        ("containers", {"lifecycle": {"postStart": {"exec": {"command": ["couchdiscover"]}}}},
         "postStart"),
        ("containers", {}, None),
    ],
)  # fmt: skip
def test_calls_of_run_are_found(part, fields, kind):
    pod = {"containers": [], part: [{"name": "x", "image": "busybox", **fields}]}
    invocations = in_template(msgspec.convert(pod, PodSpec), "db")
    assert [invocation.kind for invocation in invocations] == ([] if kind is None else [kind])

"""Guards against choosing another cluster than kubectl, and refusing files that it reads."""

import base64
import json

import pytest
import trustme
import yaml

from couchdiscover.errors import Denied, InvalidConfig
from couchdiscover.kube import access
from couchdiscover.kube.access import read_access
from couchdiscover.kube.kubeconfig import MAX_BYTES, MAX_VALUES
from couchdiscover.settings import Settings
from tests.support.cases import cases
from tests.support.stubs.api import TOKEN, kubeconfig

SERVER, BEARER = "http://127.0.0.1:1", f"Bearer {TOKEN}"
GOOD = yaml.safe_dump(kubeconfig(SERVER))
IN_POD = {"KUBERNETES_SERVICE_HOST": "127.0.0.2", "KUBERNETES_SERVICE_PORT": "1"}
OWN_SERVER = "https://127.0.0.2:1"


def with_user(**user):
    return yaml.safe_dump(kubeconfig(SERVER, **user))


def read(folder, *texts):
    paths = [folder / f"config-{number}" for number in range(len(texts))]
    for path, text in zip(paths, texts, strict=True):
        path.write_bytes(text.encode() if isinstance(text, str) else text)
    return read_access(Settings(kubeconfig=":".join(map(str, paths))))


@cases(
    ("an empty file", ["", GOOD], BEARER),
    ("only a comment", ["# spare\n", GOOD], BEARER),
    ("empty lists", ["clusters: null\nusers: []\n", GOOD], BEARER),
    ("a final separator", [f"{GOOD}---\n"], BEARER),
    ("saved on Windows", [f"\N{BOM}{GOOD}".replace("\n", "\r\n")], BEARER),
    ("redirected in PowerShell", [GOOD.encode("utf-16")], BEARER),
    ("named like a date", [GOOD.replace(": one", ": 2026-01-05")], BEARER),
    ("an alias", [f"x: &t {TOKEN}\n{GOOD.replace(TOKEN, '*t')}"], BEARER),
    ("empty as-user-extra", [with_user(**{"as-user-extra": {}})], BEARER),
    ("a login", [with_user(token="", username="a", password="b")], "Basic YTpi"),
    ("a missing user", [GOOD.replace("name: u", "name: other")], ""),
    ("no scheme, and so no credentials", [GOOD.replace("http://", "")], ""),
)
def test_forms_that_kubectl_accepts(tmp_path, texts, authorization):
    found = read(tmp_path, *texts)
    assert (found.server, found.namespace, found.authorization) == (SERVER, "db", authorization)


ALIASES = "a0: &a0 [x]\n" + "".join(f"a{n + 1}: &a{n + 1} [*a{n}, *a{n}]\n" for n in range(40))
GARBAGE = base64.b64encode(TOKEN.encode()).decode()
LIMITS = "exceeds 16 MiB, 100,000 values or 50 levels"


@cases(
    ("a typo", f"a: b\ntoken: {TOKEN}: c\n", "line 2 of .* not valid YAML"),
    ("a wrong tag", f"a: !!bool {TOKEN}", "not valid YAML"),
    ("not UTF-8", b"a: \xff", "not valid YAML"),
    ("plain text", TOKEN, "Expected `object`, got `str`"),
    ("a wrong type", "users: [{name: [a]}]", r"at `\$.users\[0\].name`"),
    ("no current context", "", "no current context. Set --context"),
    ("a list", "[]", "has no current context"),
    ("an unknown context", GOOD.replace("t: one", "t: x"), "no context 'x'"),
    ("no server", yaml.safe_dump(kubeconfig("")), "has no server. Correct the file"),
    ("impersonation", with_user(**{"as": "somebody"}), "unknown field `as`. Use a token.*plugin"),
    ("a missing key file", with_user(**{"client-key": "/lost"}), "/lost: No such file"),
    ("a missing token file", with_user(tokenFile="lost"), "lost: No such file"),
    ("cut", with_user(**{"client-key-data": "a"}), "key-data is not in base64"),
    ("no PEM", with_user(**{"client-certificate-data": GARBAGE}), "not in PEM format"),
    ("aliases that expand", ALIASES, LIMITS),
    ("an alias of itself", "a: &a [*a]", LIMITS),
    ("deep nesting", "[" * 200 + "]" * 200, LIMITS),
    ("many values", "- a\n" * MAX_VALUES, LIMITS),
    ("a large file", "#" * (MAX_BYTES + 1), LIMITS),
)
def test_an_unusable_file_gets_its_cause_but_is_not_quoted(tmp_path, text, message):
    with pytest.raises(InvalidConfig, match=message) as caught:
        read(tmp_path, text)
    assert TOKEN not in str(caught.value)


def test_a_thousand_clusters_are_within_the_limits(tmp_path):
    document = kubeconfig(SERVER, **{"client-key-data": "abcd" * 1500})
    for kind in ("clusters", "users", "contexts"):
        document[kind] += [document[kind][0] | {"name": f"n{n}"} for n in range(1000)]
    assert read(tmp_path, json.dumps(document)).server == SERVER


@pytest.mark.parametrize(
    ("command", "cause"),
    [("./lost", "No such file"), ("false", "exit code 1"), ("true", "printed no ExecCredential")],
)
def test_a_plugins_failure_is_said_in_words(tmp_path, command, cause):
    with pytest.raises(Denied, match=cause):
        read(tmp_path, with_user(exec={"apiVersion": "v1", "command": command}))


# --- inside a pod ---


@pytest.fixture
def default_file(tmp_path, monkeypatch):
    """Mounts a service account, and returns the path of ~/.kube/config."""
    (tmp_path / "token").write_text("of-the-pod")
    (tmp_path / "namespace").write_text("runners")
    trustme.CA().cert_pem.write_to_path(tmp_path / "ca.crt")
    monkeypatch.setattr(access, "SERVICE_ACCOUNT", tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path))
    (tmp_path / ".kube").mkdir()
    return tmp_path / ".kube/config"


ONLY_NAMESPACE = "{current-context: a, contexts: [{name: a, context: {namespace: db}}]}"


@cases(
    ("a current context", GOOD, SERVER, "db"),
    ("no namespace", GOOD.replace("t: one", "t: two"), SERVER, "runners"),
    ("no file", None, OWN_SERVER, "runners"),
    ("an empty file", "", OWN_SERVER, "runners"),
    ("no context", GOOD.replace("t: one", "t: ''"), OWN_SERVER, "runners"),
    ("a context without a cluster", ONLY_NAMESPACE, OWN_SERVER, "db"),
)
def test_a_pod_uses_its_service_account_only_if_no_kubeconfig_selects_a_cluster(
    default_file, text, server, namespace
):
    if text is not None:
        default_file.write_text(text)
    found = read_access(Settings(environment=IN_POD | {"POD_NAMESPACE": "runners"}))
    assert (found.server, found.namespace) == (server, namespace)


@pytest.mark.parametrize("text", ["a: b: c", "current-context: lost"])
def test_a_pod_does_not_fall_back_from_a_broken_kubeconfig(default_file, text):
    default_file.write_text(text)
    with pytest.raises(InvalidConfig):
        read_access(Settings(environment=IN_POD))


def test_a_missing_file_is_an_error_in_the_option_but_not_in_the_variable(default_file):
    path = str(default_file)
    variables = IN_POD | {"KUBECONFIG": path}
    assert read_access(Settings(kubeconfig=path, environment=variables)).server == OWN_SERVER
    with pytest.raises(InvalidConfig, match="No kubeconfig at"):
        read_access(Settings(kubeconfig=path, environment=IN_POD))

"""A user name or a password that CouchDB would store differently starts no installation."""

import base64

import pytest

from couchdiscover.couch.releases import Behaviour
from couchdiscover.credentials.job import main
from couchdiscover.kube.ini_values import find_alteration
from couchdiscover.net.runtime import Runtime
from tests.support.running.runs import run
from tests.support.setups.nodes import send_request

PASSWORDS = {
    "plum tree;in may": "",
    "plum = tree": "",
    "plum\n": "",
    "plum\r\n": "",
    "plum ;tree in may": "semicolon",
    "plum\t;tree": "semicolon",
    ";plum": "semicolon",
    "plum\ntree": "line break",
    "plum\x1atree": "Ctrl-Z",
    " plum": "blank",
    "plum \n": "blank",
    "plumÅ": "0x85",
}


@pytest.mark.parametrize("password", PASSWORDS)
def test_the_character_is_named(password):
    assert PASSWORDS[password] in find_alteration(password)
    assert bool(PASSWORDS[password]) is bool(find_alteration(password))


@pytest.mark.parametrize(
    ("user", "name"), [("[a]", "bracket"), ("a = b", "equals"), ("a\n", "line"), ("a ;b", "semi")]
)
def test_a_user_name_has_more_such_characters(user, name):
    assert name in find_alteration(user, is_user=True)


@pytest.mark.slow
def test_real_nodes_alter_exactly_these_passwords(real_sandbox):
    values = {f"key{number}": password for number, password in enumerate(PASSWORDS)}
    ini = {"admins": {"admin": "a-password"}, "test": values}  # as the entry point writes them
    sandbox = real_sandbox(1, password="a-password", pod_options={"couchdb-0": {"ini": ini}})
    version = send_request(sandbox, "couchdb-0", "/").json()["version"]
    cuts_words = Behaviour.ANY_SEMICOLON_BEGINS_A_COMMENT.holds_in(version)
    for key, password in values.items():
        answer = send_request(sandbox, "couchdb-0", f"/_node/_local/_config/test/{key}")
        is_kept = answer.ok and answer.json() == password.rstrip("\r\n")
        is_altered = bool(PASSWORDS[password]) or (cuts_words and ";" in password)
        assert is_kept is not is_altered, repr(password)


@pytest.mark.parametrize("pod", [None, "couchdb-0"])
def test_run_forms_no_cluster(make_sandbox, pod):
    sandbox = make_sandbox(2)
    login = {"COUCHDB_USER": "admin", "COUCHDB_PASSWORD": f"{sandbox.deployment.password} ;may"}
    run(sandbox, pod=pod, **login).expect(2, "semicolon", changed=set())


@pytest.mark.parametrize("has_data", [False, True], ids=["an installation", "an upgrade"])
@pytest.mark.parametrize(
    "variables",
    [
        {"EXISTING_SECRET": "db", "EXISTING_KEYS": "word", "EXISTING_PASSWORD_KEY": "word"},
        {"SECRET_NAME": "db", "PASSWORD_KEY": "word", "USER_KEY": "", "COOKIE_KEY": ""},
    ],
    ids=["the user's Secret", "one with our name"],
)
def test_the_first_hook_refuses_only_an_installation(make_sandbox, capsys, variables, has_data):
    sandbox, word = make_sandbox(0), base64.b64encode(b"plum ;tree").decode()
    metadata = {"name": "db", "namespace": "default"}
    sandbox.api.put(
        {"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "data": {"word": word}}
    )
    if has_data:
        pvc = {"metadata": metadata | {"name": "data-db-0"}, "spec": {"volumeName": "disk"}}
        sandbox.api.put({"apiVersion": "v1", "kind": "PersistentVolumeClaim", **pvc})
    variables |= {"KUBECONFIG": str(sandbox.kubeconfig), "CLAIM_PREFIX": "data-db"}
    assert main(variables | {"SESSION_SECRET_KEY": ""}, Runtime()) == (0 if has_data else 2)
    log = capsys.readouterr().err
    assert ("semicolon" in log, "plum" in log) == (not has_data, False)

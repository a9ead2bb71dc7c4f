"""Follows docs/how-to/rotation.md from top to bottom, on one release of two pods.

Each procedure first runs with a failing step, after which nothing may have changed. A mistake in
these commands could store an empty password, or stop all pods for nothing.
"""

import base64
import os
import re
import subprocess
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from subprocess import CalledProcessError

import pytest

from tests.support.cluster.kubectl import GET, LOG_IN, Namespace
from tests.support.manifests.examples import ROOT
from tests.support.pages.blocks import block_of
from tests.support.pages.guide_reader import cluster_shell, run_block

PAGE = "docs/how-to/rotation.md"
FORWARD = "kubectl port-forward"
READ_PASSWORD = "kubectl get secret"
VERIFY = "couchdiscover run"
NEW_PASSWORD = "couchdiscover check"
RESTART = "kubectl rollout restart"
SET_PASSWORD = "stored="
DEFINE_CURL_AS = "curl_as()"
ADD_ALICE = 'curl_as "$ADMIN"'
KEEP_ALICE = "hash="
DELETE_ALICE = "for node"
FORGET_ALICE = "helm upgrade db charts/couchdb-cluster --reset-then-reuse-values"
NEW_SECRET = "secret="
NEW_COOKIE = "cookie="
NEW_UUID = "uuid="
RECOVER_SECRET = "values="
REPLACE_SECRET = "new_password="

CHEAP_HASHES = "config.chttpd_auth.iterations=10"
"""Saves the time that CouchDB spends on the password at each of the many restarts."""

FIRST, _ = PODS = ("db-couchdb-0", "db-couchdb-1")
ALICE = "alice:her-password"


@dataclass
class Operator:
    """Pastes the page's blocks into a shell."""

    namespace: Namespace
    folder: Path

    def paste(self, *starts, **variables):
        """Runs blocks in one shell, so that they share their variables."""
        commands = "".join(block_of(ROOT / PAGE, start) for start in (DEFINE_CURL_AS, *starts))
        output = cluster_shell(self.namespace).paste(commands, **variables).check()
        print(output)
        return output

    @contextmanager
    def forwarding(self, pod=FIRST):
        """Runs the port forward, as the second terminal does. Yields the value for ``ADMIN``."""
        words = block_of(ROOT / PAGE, FORWARD).replace(FIRST, pod).split()
        words.append(f"--namespace={self.namespace.name}")
        with subprocess.Popen(words, stdout=subprocess.PIPE, text=True) as forward:
            try:
                assert forward.stdout
                assert "Forwarding from" in forward.stdout.readline()
                yield f"admin:{self.secret('COUCHDB_PASSWORD')}"
            finally:
                forward.terminate()

    def paste_with_failing(self, program, *starts, **variables):
        """Runs blocks while a program fails, and asserts that they change nothing."""
        fake = self.folder / program / program
        fake.parent.mkdir(exist_ok=True)
        fake.write_text("#!/bin/sh\nexit 1\n")
        fake.chmod(0o700)
        before = self.state()
        with suppress(CalledProcessError):
            self.paste(*starts, PATH=f"{fake.parent}:{os.environ['PATH']}", **variables)
        assert self.state() == before

    def state(self):
        """Returns everything that a procedure can change."""
        objects = self.namespace.get("secrets,configmaps,pods")["items"]
        return [
            [(obj["metadata"]["uid"], obj.get("data")) for obj in objects if not is_of_job(obj)],
            self.namespace.get("statefulset", "db-couchdb")["spec"],
            [self.namespace.ask(pod, "/_node/_local/_config") for pod in PODS],
        ]

    def secret(self, key):
        return base64.b64decode(self.namespace.get("secret", "db-couchdb")["data"][key]).decode()

    def accepting(self, header):
        """Returns the pods through which a request with this header can read the order."""
        ask = self.namespace.bash
        return [pod for pod in PODS if '"items":7' in ask(pod, GET, "5984", "/shop/order", header)]

    def verify(self):
        assert "Application databases: 1." in self.paste(VERIFY)
        assert self.accepting(basic(f"admin:{self.secret('COUCHDB_PASSWORD')}")) == [*PODS]


def is_of_job(obj):
    return "job-name" in obj["metadata"].get("labels", {})


def basic(credentials):
    return f"Authorization: Basic {base64.b64encode(credentials.encode()).decode()}"


def change_the_password(operator):
    previous = operator.secret("COUCHDB_PASSWORD")
    operator.paste_with_failing("openssl", NEW_PASSWORD)
    operator.paste(NEW_PASSWORD)  # a second paste must not overwrite the password in use
    operator.paste(NEW_PASSWORD, RESTART)
    operator.verify()
    is_the_password = run_block(operator.namespace, ROOT / PAGE, READ_PASSWORD) == operator.secret(
        "COUCHDB_PASSWORD"
    )
    assert is_the_password
    assert operator.secret("COUCHDB_FORMER_PASSWORD") == previous
    assert operator.accepting(basic(f"admin:{previous}")) == []


def add_and_delete_an_administrator(operator):
    """Helm also shows here that it accepts the StatefulSet after `kubectl rollout restart`."""
    with operator.forwarding() as admin:
        operator.paste_with_failing("curl", ADD_ALICE, KEEP_ALICE, ADMIN=admin)
        operator.paste(ADD_ALICE, KEEP_ALICE, ADMIN=admin)
    assert operator.accepting(basic(ALICE)) == [*PODS]
    operator.paste(FORGET_ALICE)
    with operator.forwarding() as admin:
        operator.paste_with_failing("jq", DELETE_ALICE, ADMIN=admin)
        operator.paste(DELETE_ALICE, ADMIN=admin)
        assert operator.paste(DELETE_ALICE, ADMIN=admin).count("not_found") == len(PODS)
    assert operator.accepting(basic(ALICE)) == []


def change_the_session_secret(operator):
    session = (
        "Cookie: " + re.findall(r"AuthSession=[^;]+", operator.namespace.bash(FIRST, LOG_IN))[0]
    )
    assert FIRST in operator.accepting(session)
    operator.paste_with_failing("openssl", NEW_SECRET)
    operator.paste(NEW_SECRET)
    operator.verify()
    for pod in PODS:
        secret = operator.namespace.ask(pod, "/_node/_local/_config/chttpd_auth/secret")
        assert secret == operator.secret("COUCHDB_SECRET")
    assert operator.accepting(session) == []
    operator.namespace.assert_sessions_work(*PODS)


def change_the_uuid(operator):
    """Returns the new UUID."""
    previous = operator.namespace.ask(FIRST, "/")["uuid"]
    with operator.forwarding() as admin:
        for program in ("openssl", "kubectl"):
            operator.paste_with_failing(program, NEW_UUID, ADMIN=admin)
        operator.paste(NEW_UUID, ADMIN=admin)
    (uuid,) = {operator.namespace.ask(pod, "/")["uuid"] for pod in PODS}
    assert uuid != previous
    return str(uuid)


def set_the_password_on_each_node(operator):
    """Leaving out the restart has the same effect as a ``local.d`` that survives it."""
    previous = operator.secret("COUCHDB_PASSWORD")
    operator.paste(NEW_PASSWORD)
    for pod in PODS:
        with operator.forwarding(pod):
            if pod == FIRST:  # later, the test could no longer log in to compare the settings
                operator.paste_with_failing("jq", SET_PASSWORD, ADMIN=f"admin:{previous}")
            operator.paste(SET_PASSWORD, ADMIN=f"admin:{previous}")
    operator.verify()


def change_the_cookie(operator):
    previous = operator.secret("COUCHDB_ERLANG_COOKIE")
    operator.paste(NEW_COOKIE)
    operator.verify()
    cookies = {operator.namespace.bash(pod, "printenv COUCHDB_ERLANG_COOKIE") for pod in PODS}
    assert cookies == {operator.secret("COUCHDB_ERLANG_COOKIE") + "\n"} != {previous + "\n"}


def lose_the_secret(operator):
    namespace = operator.namespace
    values, uids = namespace.get("secret", "db-couchdb")["data"], namespace.uids(*PODS)
    with pytest.raises(CalledProcessError):  # the Secret still exists
        operator.paste(REPLACE_SECRET)
    namespace.kubectl("delete", "secret", "db-couchdb")
    with pytest.raises(CalledProcessError):  # there is no Secret to patch
        operator.paste(NEW_COOKIE)
    operator.paste_with_failing("grep", RECOVER_SECRET)
    operator.paste_with_failing("openssl", REPLACE_SECRET)
    operator.paste(RECOVER_SECRET)
    recovered = namespace.get("secret", "db-couchdb")["data"]
    assert recovered == {key: value for key, value in values.items() if "FORMER" not in key}
    assert namespace.uids(*PODS) == uids

    namespace.kubectl("delete", "secret", "db-couchdb")
    namespace.kubectl("delete", "pod", *PODS)
    operator.paste(REPLACE_SECRET)
    operator.verify()


@pytest.mark.timeout(2400)
@pytest.mark.runs(
    PAGE, FORWARD, READ_PASSWORD, VERIFY, NEW_PASSWORD, RESTART, NEW_SECRET, NEW_COOKIE
)
@pytest.mark.runs(PAGE, DEFINE_CURL_AS, ADD_ALICE, KEEP_ALICE, DELETE_ALICE, FORGET_ALICE)
@pytest.mark.runs(PAGE, NEW_UUID, RECOVER_SECRET, REPLACE_SECRET, SET_PASSWORD)
def test_the_whole_page(namespace, cluster, tmp_path):
    cluster.succeed(*cluster.installation("replicas=2", CHEAP_HASHES))
    assert namespace.ask(FIRST, "/shop", "PUT")["ok"]
    assert namespace.ask(FIRST, "/shop/order", "PUT", {"items": 7})["ok"]
    operator = Operator(namespace, tmp_path)

    change_the_password(operator)
    add_and_delete_an_administrator(operator)
    change_the_session_secret(operator)
    uuid = change_the_uuid(operator)  # before the cookie, whose restart shows that the UUID lasts
    set_the_password_on_each_node(operator)
    change_the_cookie(operator)
    lose_the_secret(operator)
    assert [namespace.ask(pod, "/")["uuid"] for pod in PODS] == [uuid, uuid]

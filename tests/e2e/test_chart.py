"""Guards against failures of ``charts/couchdb-cluster`` that only real Kubernetes reveals.

The tests cover a release's whole life, a lost Secret, and a Helm timeout.
"""

import base64
import json
from dataclasses import replace

import pytest

from tests.e2e.cluster.programs import HELM, HELM_3
from tests.support.cluster.clients import writing_client
from tests.support.manifests.examples import ROOT
from tests.support.manifests.helm import (
    CLUSTER_CHART,
    TIMED_OUT,
    assert_failed,
    to_install,
)
from tests.support.pages.blocks import block_of

FIRST, STATEFULSET = "db-couchdb-0", "statefulset/db-couchdb"
STAYING = [f"db-couchdb-{ordinal}" for ordinal in range(3)]


def identity(namespace):
    """Returns what must survive everything: the Secret's data, and the UUID that CouchDB uses."""
    return namespace.get("secret", "db-couchdb")["data"], namespace.ask(FIRST, "/")["uuid"]


def change_password(namespace):
    """As in docs/how-to/rotation.md."""
    secret = namespace.get("secret", "db-couchdb")
    data = secret["data"]
    data["COUCHDB_FORMER_PASSWORD"] = data["COUCHDB_PASSWORD"]
    data["COUCHDB_PASSWORD"] = base64.b64encode(b"another-password").decode()
    namespace.kubectl("replace", "--filename=-", text=json.dumps(secret))
    namespace.kubectl("rollout", "restart", STATEFULSET)
    namespace.wait_for_rollout(STATEFULSET)


@pytest.mark.timeout(3600)
@pytest.mark.parametrize("version", [HELM_3, HELM], ids=["helm3", "helm4"])
def test_a_whole_life(namespace, cluster, version):
    cluster = replace(cluster, version=version)
    cluster.succeed(*cluster.installation())
    uids, before = namespace.uids(*STAYING), identity(namespace)
    with writing_client(namespace, FIRST, "db-couchdb"):
        for size in (5, 3, 5):  # the two pods return with their old volumes
            cluster.upgrade(f"replicas={size}")
            namespace.assert_data_on(FIRST, size)
        assert (namespace.uids(*STAYING), identity(namespace)) == (uids, before)

        cluster.upgrade("config.chttpd.require_valid_user=true")
        namespace.wait_for_rollout(STATEFULSET)
        setting = "/_node/_local/_config/chttpd/require_valid_user"
        assert [namespace.ask(pod, setting) for pod in namespace.pods()] == ["true"] * 5

        change_password(namespace)
        cluster.succeed("test", "db")
        before = identity(namespace)

        namespace.kubectl("scale", STATEFULSET, "--replicas=0")
        namespace.wait_for_no_pods()
        namespace.kubectl("scale", STATEFULSET, "--replicas=5")
        namespace.wait_for_rollout(STATEFULSET)

        cluster.succeed("uninstall", "db")
        namespace.wait_for_no_pods()
        assert_failed(cluster.helm(*cluster.installation()), "Use 5 replicas first")
        assert namespace.pods() == []
        cluster.succeed(*cluster.installation("replicas=5"), "--timeout=20m")
        cluster.succeed("test", "db")
    assert identity(namespace) == before


def test_a_lost_secret(namespace, cluster):
    """It follows the message, and creates a new Secret."""
    cluster.succeed(*cluster.installation("databases={shop}", "--wait-for-jobs"))
    assert namespace.ask(FIRST, "/shop/first", "PUT", {})["ok"]
    keys = namespace.get("secret", "db-couchdb")["data"]
    namespace.kubectl("delete", "secret", "db-couchdb")
    refused = cluster.helm(*cluster.installation())
    assert "changes the password, session secret and Erlang cookie" in refused.stdout
    assert_failed(cluster.helm("rollback", "db", "1"), "Secret db-couchdb is missing")
    assert "db-couchdiscover-secrets" not in namespace.kubectl("get", "roles,rolebindings")

    literals = [f"--from-literal={key}=new-{key.lower()}" for key in keys]
    namespace.kubectl("create", "secret", "generic", "db-couchdb", *literals)
    namespace.kubectl("delete", "pods", "--selector=app.kubernetes.io/name=couchdb")
    cluster.succeed("rollback", "db", "1")  # after a refused rollback, Helm allows only this
    cluster.succeed(*cluster.installation())
    assert namespace.ask("db-couchdb-2", "/shop/first")["_id"] == "first"


@pytest.mark.timeout(2400)
def test_the_advice_for_an_impatient_helm(namespace, cluster):
    """As in "If a hook fails". The quota makes the scale-up longer than Helm's timeout."""
    cluster.succeed(*cluster.installation())
    assert namespace.ask(FIRST, "/orders?q=8", "PUT")["ok"]
    upgrade = ["upgrade", "db", str(to_install(CLUSTER_CHART)), "--reuse-values"]
    namespace.kubectl("create", "quota", "three", "--hard=persistentvolumeclaims=3")
    impatient = cluster.helm(*upgrade, "--set=replicas=4", "--timeout=45s")
    assert_failed(impatient, "Even if it succeeds, repeat the command")
    namespace.kubectl("delete", "quota", "three")
    assert namespace.wait_for_job("db-couchdiscover-after").succeeded
    cluster.upgrade("replicas=4")
    cluster.upgrade()  # without the repeat, this would scale down
    namespace.assert_data_on(FIRST, 4)

    impatient = cluster.helm(*upgrade, "--set=replicas=3", "--rollback-on-failure", "--timeout=20s")
    assert_failed(impatient, TIMED_OUT)
    history = json.loads(cluster.succeed("history", "db", "--output=json"))
    (revision,) = (entry["revision"] for entry in history if entry["status"] == "deployed")
    advice = block_of(ROOT / "docs/how-to/helm.md", "helm rollback")
    cluster.succeed(*advice.replace("REVISION", str(revision)).split()[1:])
    namespace.assert_data_on(FIRST, 4)

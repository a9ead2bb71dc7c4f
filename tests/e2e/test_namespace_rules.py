"""Guards against advice that fails in a namespace with rules for deployers or for user IDs."""

import json
from contextlib import suppress

import pytest

from tests.support.manifests.deployments import HELM_GUIDE, values_file, values_on
from tests.support.manifests.examples import ROOT
from tests.support.manifests.helm import assert_failed
from tests.support.waiting import wait_until

pytestmark = pytest.mark.timeout(1800)

FIRST = "db-couchdb-0"
SECURITY = ROOT / "docs" / "reference" / "security.md"
AS_DEPLOYER = "--kube-as-user=deployer"


def grant(namespace, role):
    """Binds a role such as ``clusterrole=edit`` to the deployer."""
    name = role.partition("=")[2]
    namespace.kubectl("create", "rolebinding", name, f"--{role}", "--user=deployer")


@pytest.mark.parametrize("addition", ["role=manage-roles", "clusterrole=admin"])
def test_a_deployer_needs_more_than_the_role_edit(namespace, cluster, addition):
    installation = cluster.installation("replicas=1", AS_DEPLOYER)
    grant(namespace, "clusterrole=edit")
    assert_failed(cluster.helm(*installation), r"roles\.rbac\.authorization\.k8s\.io .*forbidden")

    role = values_on(SECURITY, "manage-roles")
    namespace.kubectl("create", "--filename=-", text=json.dumps(role))
    grant(namespace, addition)
    cluster.succeed(*installation)
    cluster.succeed(*installation, "--set=couchdiscover.otherSecrets={more}")  # changes a Role
    cluster.succeed("test", "db", "--logs", AS_DEPLOYER)
    cluster.succeed("uninstall", "db", AS_DEPLOYER)


def test_couchdb_needs_its_own_user_but_the_other_ids_are_free(namespace, cluster, tmp_path):
    def log_of_couchdb():
        with suppress(AssertionError):  # the container has not started yet
            return namespace.kubectl("logs", FIRST, "--container=couchdb")
        return ""

    advised = values_file(tmp_path, values_on(HELM_GUIDE, "fsGroup"))
    installation = cluster.installation("replicas=1", advised)
    other_user = "--set=podSecurityContext.runAsUser=20000"
    cluster.succeed(*installation, other_user, "--wait=hookOnly")
    wait_until(lambda: "/opt/couchdb/.erlang.cookie: Permission denied" in log_of_couchdb(), 300)

    cluster.succeed("uninstall", "db", "--wait")
    namespace.wait_for_no_pods()
    cluster.succeed(*installation)
    assert namespace.bash(FIRST, "id -u; stat -c %g /opt/couchdb/data").split() == ["5984", "20000"]
    cluster.succeed("test", "db")

"""Checks which Jobs of ``charts/couchdb-cluster`` real Helm runs, from installation to removal.

``tests/examples/test_skipped_hooks.py`` has the table of all cases. This test adds what only real
Helm shows: the numbers of revisions, the stored hooks of a rollback, and the uninstallation.
"""

import base64
import subprocess
from contextlib import contextmanager
from dataclasses import replace

import pytest

from tests.e2e.cluster.programs import HELM, HELM_3
from tests.support.manifests.examples import ROOT
from tests.support.manifests.helm import assert_failed, program
from tests.support.pages.guide_reader import run_block
from tests.support.waiting import wait_until

ALL = ("secrets", "before", "after")
RECEIPT = "db-couchdiscover-receipt"
PAGE = "docs/how-to/helm.md"
RUN_ALL = "kubectl delete configmap"


@contextmanager
def running_only(namespace, *suffixes):
    """Asserts that the block starts exactly the Jobs whose names end with these words."""

    def jobs():
        found = (job["metadata"] for job in namespace.get("jobs")["items"])
        return {job["uid"]: job["name"].removeprefix("db-couchdiscover-") for job in found}

    earlier = jobs()
    yield
    assert {name for uid, name in jobs().items() if uid not in earlier} == {*suffixes}


@pytest.mark.parametrize(
    "version",
    [
        pytest.param(HELM_3, id="helm3"),
        pytest.param(HELM, id="helm4", marks=pytest.mark.runs(PAGE, RUN_ALL)),
    ],
)
def test_only_jobs_with_work_run(namespace, cluster, version, monkeypatch):
    cluster = replace(cluster, version=version)
    command = cluster.installation("replicas=1")
    with running_only(namespace, "secrets"):
        notes_before_scaling = cluster.succeed(*command).partition("replicas=N")[0]
    assert "job/" not in notes_before_scaling
    assert namespace.ask("db-couchdb-0", "/orders", "PUT")["ok"]

    with running_only(namespace):
        cluster.succeed(*command, "--dry-run=server")
        cluster.succeed(*command)  # revision 2
        cluster.succeed(*command)
        refused_by_kubernetes = cluster.helm(*command, "--set=storage.size=20Gi")
        assert_failed(refused_by_kubernetes, "updates to statefulset spec")

    with running_only(namespace, *ALL):  # after the failed upgrade
        cluster.succeed(*command)
    if version == HELM:  # the page's commands run with this Helm, in the repository's root
        monkeypatch.chdir(ROOT)
        with running_only(namespace, *ALL):
            run_block(namespace, ROOT / PAGE, RUN_ALL)
    with running_only(namespace):
        cluster.succeed(*command)
    with running_only(namespace, *ALL):  # although revision 2 itself has run no Job
        cluster.succeed("rollback", "db", "2")
    assert namespace.ask("db-couchdb-0", "/orders")["db_name"] == "orders"

    records = cluster.succeed("get", "all", "db", "--revision=2")
    password = namespace.get("secret", "db-couchdb")["data"]["COUCHDB_PASSWORD"]
    assert RECEIPT in records
    assert password not in records
    assert base64.b64decode(password).decode() not in records
    cluster.succeed("uninstall", "db")
    assert RECEIPT not in namespace.kubectl("get", "configmaps")


def test_all_jobs_run_after_helm_was_killed_during_a_drain(namespace, cluster):
    """People then delete the Secret of the pending revision, so its number is used again."""
    command = cluster.installation("replicas=2")
    cluster.succeed(*command)
    assert namespace.ask("db-couchdb-1", "/orders", "PUT")["ok"]
    assert namespace.ask("db-couchdb-1", "/orders/first", "PUT", {})["ok"]
    smaller = [program(), f"--namespace={namespace.name}", *command, "--set=replicas=1"]
    with subprocess.Popen(smaller) as helm:
        wait_until(lambda: "couchdiscover-before" in namespace.kubectl("get", "pods"), 120)
        helm.kill()
    namespace.kubectl("delete", "secret", "sh.helm.release.v1.db.v2")

    with running_only(namespace, *ALL):
        cluster.succeed(*command, "--timeout=10m")
    namespace.assert_data_on("db-couchdb-0", 2)
    assert namespace.ask("db-couchdb-1", "/orders/first")["_id"] == "first"

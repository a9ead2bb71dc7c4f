"""Follows docs/how-to/existing-cluster.md with a release of the official chart."""

import json
from pathlib import Path

import pytest
import yaml

from tests.support.cluster.clients import writing_client
from tests.support.manifests.examples import EXAMPLES
from tests.support.manifests.helm import OFFICIAL_CHART

PAGE = "docs/how-to/existing-cluster.md"
SCALING = "docs/how-to/moving-data.md"
PRUNE = "couchdiscover volume prune"
FIRST = "db-couchdb-0"


def install_official_chart(cluster):
    values = yaml.safe_load((EXAMPLES / "helm" / "values.yaml").read_text())["couchdb"]
    repository, _, tag = cluster.couchdb_image.rpartition(":")
    values["image"] = {"repository": repository, "tag": tag}
    values["initImage"] |= values["image"]
    values["couchdbConfig"]["couchdb"] = {"uuid": "0123456789abcdef" * 2}
    values["resources"]["requests"]["cpu"] = "20m"
    Path("old.yaml").write_text(json.dumps(values | {"createAdminSecret": True}))
    cluster.succeed("install", "db", str(OFFICIAL_CHART), "--wait", "--values=old.yaml")


def assert_a_failed_upgrade_keeps_the_pvc(reader):
    """The drain has recorded the PVC, but Helm has not removed its pod."""
    reader.fail(PAGE, "size=", HELM_DRIVER="invalid")
    assert "nothing to prune" in reader.follow(SCALING, PRUNE)
    pvc = reader.namespace.get("pvc", "database-storage-db-couchdb-3")
    assert "deletionTimestamp" not in pvc["metadata"]


@pytest.mark.timeout(2400)
@pytest.mark.runs(PAGE, "couchdiscover check", "helm install", "kubectl logs", "kubectl get pvc")
@pytest.mark.runs(PAGE, "kubectl annotate", "couchdiscover scale", "size=", "helm uninstall")
@pytest.mark.runs(SCALING, PRUNE)
def test_the_release_keeps_its_secret_and_data(namespace, cluster, reader):
    reader.replacements = {
        # A scheduled run would push the test's own Job out of the CronJob's history.
        "IMAGE": f"{cluster.image} --set 'cronJob.schedule=0 0 29 2 *'",
        "couchdb/couchdb": str(OFFICIAL_CHART),
        " --version YOURS": "",
        "--statefulset couchdb": "--statefulset db-couchdb",
    }
    install_official_chart(cluster)
    assert namespace.couchdiscover("run", "--statefulset=db-couchdb")["exit_code"] == 0
    reader.follow(PAGE, "couchdiscover check", "helm install", "kubectl logs", "kubectl get pvc")
    namespace.kubectl("create", "job", "now", "--from=cronjob/db-care-couchdiscover")
    assert namespace.wait_for_job("now").succeeded

    secret = namespace.get("secret", "db-couchdb")["data"]
    reader.fail(PAGE, "kubectl annotate", FAILING="annotate")
    assert namespace.get("secret", "db-couchdb")["data"] == secret
    reader.follow(PAGE, "kubectl annotate")

    with writing_client(namespace, FIRST, "db-svc-couchdb"):
        assert "--phase before" in reader.fail(
            PAGE, "couchdiscover scale"
        )  # a dry run exits with 3
        for size in (4, 3):
            reader.replacements["size=5"] = f"size={size}"
            pods = namespace.get("statefulset", "db-couchdb")["spec"]["replicas"]
            reader.fail(PAGE, "size=", COUCHDISCOVER_CONTAINER="misspelled")
            assert namespace.get("statefulset", "db-couchdb")["spec"]["replicas"] == pods
            if size < pods:
                assert_a_failed_upgrade_keeps_the_pvc(reader)
            reader.follow(PAGE, "size=")
            namespace.assert_data_on(FIRST, size)
        reader.follow(SCALING, PRUNE)
        reader.follow(PAGE, "helm uninstall")
    assert [item["kind"] for item in namespace.get("pvc,cronjobs")["items"]] == [
        "PersistentVolumeClaim"
    ] * 3
    assert namespace.get("secret", "db-couchdb")["data"] == secret

"""Guards against documented commands that fail, or that work only the first time.

The Job and the smoke test are run with the exact commands of their pages, and then once more after
the cluster has changed.
"""

import shutil

import pytest
import yaml

from tests.support.manifests.examples import EXAMPLES
from tests.support.pages.example_copies import copy_example, copy_for_workflow
from tests.support.pages.terminal import Terminal

PAGE = "docs/how-to/manifests.md"
INSTALL = "kubectl delete job couchdiscover"
CREATE_SECRET = "! kubectl get secret"
AGAIN = "kubectl replace"
UNINSTALL = "kubectl delete -k"


@pytest.mark.runs(PAGE, INSTALL, "kubectl rollout status", AGAIN, UNINSTALL, "kubectl get")
def test_the_job_also_after_a_scale_up(namespace, tmp_path):
    terminal = Terminal(namespace, tmp_path)
    terminal.install_helm_and_couchdiscover()
    copy_example("job", terminal.folder)
    terminal.name_images("examples")
    terminal.follow(PAGE, INSTALL)
    password = terminal.follow(PAGE, "kubectl rollout status").splitlines()[-1]
    is_the_password = password == namespace.bash("couchdb-0", 'printf %s "$COUCHDB_PASSWORD"')
    assert is_the_password
    namespace.assert_ready(3)
    assert namespace.ask("couchdb-0", "/orders", "PUT")["ok"]
    assert namespace.ask("couchdb-0", "/orders/first", "PUT", {"items": 7})["ok"]
    assert "Verified: 3 nodes" in terminal.follow(PAGE, "kubectl get")

    statefulset = terminal.folder / "examples" / "statefulset" / "couchdb.yaml"
    statefulset.write_text(statefulset.read_text().replace("replicas: 3", "replicas: 4"))
    terminal.follow(PAGE, INSTALL)
    namespace.assert_ready(4, seconds=0)
    namespace.wait_for_rollout()

    for _ in range(2):
        terminal.follow(PAGE, AGAIN)
        assert namespace.wait_for_job("couchdiscover-again").succeeded

    terminal.fail(PAGE, UNINSTALL)  # the folder cronjob has not been copied
    assert namespace.get("statefulset", "couchdb")["status"]["readyReplicas"] == 4
    shutil.copytree(EXAMPLES / "cronjob", terminal.folder / "examples" / "cronjob")
    terminal.follow(PAGE, UNINSTALL)
    namespace.wait_for_no_pods()
    terminal.follow(PAGE, INSTALL)
    assert namespace.ask("couchdb-3", "/orders/first")["items"] == 7


@pytest.mark.runs(PAGE, CREATE_SECRET)
def test_own_credentials_are_not_replaced(namespace, tmp_path):
    def versions():
        objects = namespace.get("secret/couchdb-admin", "configmap/couchdb-uuid")["items"]
        return [obj["metadata"]["resourceVersion"] for obj in objects]

    terminal = Terminal(namespace, tmp_path)
    terminal.follow(PAGE, CREATE_SECRET)
    before = versions()
    namespace.create_credentials()
    terminal.fail(PAGE, CREATE_SECRET)
    assert versions() == before


def test_the_workflow_also_against_a_broken_cluster(namespace, tmp_path):
    terminal = Terminal(namespace, tmp_path)
    workflow = yaml.safe_load(copy_for_workflow(terminal.folder).read_text())
    terminal.name_images("deploy")
    steps = {
        step["name"]: step["run"] for step in workflow["jobs"]["couchdb"]["steps"] if "run" in step
    }
    assert [name for name, commands in steps.items() if not terminal.run(commands)] == []
    namespace.assert_ready(3)

    namespace.scale(0)
    assert not terminal.run(steps["The smoke test"])
    namespace.wait_for_job("couchdiscover-check").expect(4)

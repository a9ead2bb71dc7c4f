"""The Job and the smoke test with the commands of their pages, and then a second time."""

import os
import subprocess
from pathlib import Path

import yaml

from tests.support.copied import copy_example, copy_for_workflow
from tests.support.examples import EXAMPLES
from tests.support.kubectl import Namespace
from tests.support.markdown import shell_blocks


class Terminal:
    """A user's shell in an empty folder. The namespace of its kubeconfig is that of the test."""

    def __init__(self, namespace: Namespace, folder: Path) -> None:
        self.folder = folder / "repository"
        self.folder.mkdir()
        self._images = namespace.images
        self._variables = os.environ | {
            "KUBECONFIG": str(folder / "kubeconfig"),
            "RUNNER_TEMP": str(folder),
            "GITHUB_PATH": str(folder / "path"),
            "PATH": f"{folder / 'bin'}:{os.environ['PATH']}",  # as GitHub adds it
        }
        (folder / "kubeconfig").write_text(
            namespace.kubectl("config", "view", "--raw", "--flatten")
        )
        assert self.run(f"kubectl config set-context --current --namespace={namespace.name}")

    def run(self, commands: str) -> bool:
        """Returns whether all commands have succeeded."""
        words = ["bash", "-ec", commands]
        ended = subprocess.run(words, cwd=self.folder, env=self._variables, check=False)
        return ended.returncode == 0

    def name_images(self, parent: str) -> None:
        """Writes the images to test into the copy of ``examples/image``."""
        path = self.folder / parent / "image" / "kustomization.yaml"
        content = yaml.safe_load(path.read_text())
        content["images"] = [
            {"name": name, "newName": image.rpartition(":")[0], "newTag": image.rpartition(":")[2]}
            for name, image in self._images.items()
        ]
        path.write_text(yaml.safe_dump(content))
        # The StatefulSet does not include that file, and this cluster can lack CouchDB's image.
        with (self.folder / parent / "statefulset" / "kustomization.yaml").open("a") as file:
            file.write("components: [../image]\n")


def test_the_job_also_after_a_scale_up(namespace: Namespace, tmp_path: Path) -> None:
    terminal = Terminal(namespace, tmp_path)
    copy_example("job", terminal.folder)
    terminal.name_images("examples")
    blocks = shell_blocks((EXAMPLES / "README.md").read_text())
    assert terminal.run(blocks[0])
    namespace.assert_ready(3)

    statefulset = terminal.folder / "examples" / "statefulset" / "couchdb.yaml"
    statefulset.write_text(statefulset.read_text().replace("replicas: 3", "replicas: 4"))
    assert terminal.run(blocks[0])
    namespace.assert_ready(4, seconds=0)
    namespace.wait_for_rollout()

    (again,) = (block for block in blocks if "examples/job/again" in block)
    for _ in range(2):
        assert terminal.run(again)
        assert namespace.wait_for_job("couchdiscover-again").succeeded


def test_the_workflow_also_against_a_broken_cluster(namespace: Namespace, tmp_path: Path) -> None:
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

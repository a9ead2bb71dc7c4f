"""Imitates a user's shell, in which tests run the documentation's commands on a real cluster."""

import os
import subprocess
from pathlib import Path

import yaml

from tests.support.examples import OUR_IMAGE
from tests.support.kubectl import Namespace


class Terminal:
    """A user's shell in an empty folder. The namespace of its kubeconfig is that of the test."""

    def __init__(self, namespace: Namespace, folder: Path) -> None:
        self.folder = folder / "repository"
        self.folder.mkdir()
        self._programs = folder / "bin"
        self._images = namespace.images
        self._variables = os.environ | {
            "KUBECONFIG": str(folder / "kubeconfig"),
            "RUNNER_TEMP": str(folder),
            "GITHUB_PATH": str(folder / "path"),
            "PATH": f"{self._programs}:{os.environ['PATH']}",  # as GitHub adds it
        }
        (folder / "kubeconfig").write_text(
            namespace.kubectl("config", "view", "--raw", "--flatten")
        )
        assert self.run(f"kubectl config set-context --current --namespace={namespace.name}")

    def install(self, program: Path) -> None:
        """Puts a program into PATH."""
        self._programs.mkdir(exist_ok=True)
        (self._programs / program.name).symlink_to(program)

    def start(self, commands: str) -> subprocess.Popen[bytes]:
        """Runs the commands until one fails, and does not wait."""
        return subprocess.Popen(["bash", "-ec", commands], cwd=self.folder, env=self._variables)

    def run(self, commands: str) -> bool:
        """Returns whether all commands have succeeded."""
        return self.start(commands).wait() == 0

    def name_images(self, parent: str, ours: str = "") -> None:
        """Writes the images to test into the copy of ``examples/image`` in the folder ``parent``.

        If ``ours`` is given, it replaces couchdiscover's image.
        """
        images = self._images | ({OUR_IMAGE: ours} if ours else {})
        entries = [
            {"name": name, "newName": image.rpartition(":")[0], "newTag": image.rpartition(":")[2]}
            for name, image in images.items()
        ]
        _edit_kustomization(self.folder / parent / "image", images=entries)
        # The StatefulSet does not include that file, and this cluster can lack CouchDB's image.
        _edit_kustomization(self.folder / parent / "statefulset", components=["../image"])


def _edit_kustomization(folder: Path, **fields: object) -> None:
    path = folder / "kustomization.yaml"
    path.write_text(yaml.safe_dump(yaml.safe_load(path.read_text()) | fields))

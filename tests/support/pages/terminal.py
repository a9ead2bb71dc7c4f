"""Imitates a user's shell, in which tests run the documentation's commands on a real cluster."""

import os
import subprocess
from collections.abc import Mapping
from pathlib import Path

import yaml

from tests.support.cluster.kubectl import Namespace
from tests.support.manifests.examples import OUR_IMAGE, ROOT
from tests.support.manifests.helm import program
from tests.support.pages.blocks import block_of
from tests.support.pages.guide_reader import COUCHDISCOVER
from tests.support.pages.shell import Shell


class Terminal(Shell):
    """A user's shell in an empty folder. The namespace of its kubeconfig is that of the test."""

    def __init__(self, namespace: Namespace, folder: Path) -> None:
        super().__init__(folder / "repository", merges_errors=True)
        self.folder.mkdir()
        self._programs = folder / "programs"
        self._images = namespace.images
        self.variables = os.environ | {
            "KUBECONFIG": str(folder / "kubeconfig"),
            "RUNNER_TEMP": str(folder),
            "GITHUB_PATH": str(folder / "path"),
            "PATH": f"{self._programs}:{folder / 'bin'}:{os.environ['PATH']}",  # GitHub adds bin
        }
        (folder / "kubeconfig").write_text(
            namespace.kubectl("config", "view", "--raw", "--flatten")
        )
        assert self.run(f"kubectl config set-context --current --namespace={namespace.name}")

    def install(self, path: Path) -> None:
        """Puts a program into PATH."""
        self._programs.mkdir(exist_ok=True)
        (self._programs / path.name).symlink_to(path)

    def install_helm_and_couchdiscover(self) -> None:
        """Puts both programs into PATH, and links our charts into the folder, as in a clone."""
        self.install(Path(program()))
        (self._programs / "couchdiscover").write_text(COUCHDISCOVER)
        (self._programs / "couchdiscover").chmod(0o755)
        (self.folder / "charts").symlink_to(ROOT / "charts")

    def follow(self, page: str, start: str, changes: Mapping[str, str] = {}) -> str:
        """Pastes a block of a page, and returns its output. Raises AssertionError if it fails.

        ``page`` is a path below the root. ``changes`` maps words of the block to their
        replacements.
        """
        ended = self.paste(_changed(block_of(ROOT / page, start), changes))
        assert ended.code == 0, ended.out
        return ended.out

    def fail(self, page: str, start: str, changes: Mapping[str, str] = {}) -> str:
        """Like ``follow``, but raises AssertionError unless the block fails."""
        ended = self.paste(_changed(block_of(ROOT / page, start), changes))
        assert ended.code != 0, ended.out
        return ended.out

    def start(self, commands: str) -> subprocess.Popen[bytes]:
        """Runs a script until a command fails, as a workflow does, and does not wait."""
        return subprocess.Popen(["bash", "-ec", commands], cwd=self.folder, env=self.variables)

    def run(self, commands: str) -> bool:
        """Returns whether all commands of a script have succeeded. Use ``paste`` for a page."""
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


def _changed(block: str, changes: Mapping[str, str]) -> str:
    for old, new in changes.items():
        assert old in block, f"the block no longer contains {old!r}"
        block = block.replace(old, new)
    return block


def _edit_kustomization(folder: Path, **fields: object) -> None:
    path = folder / "kustomization.yaml"
    path.write_text(yaml.safe_dump(yaml.safe_load(path.read_text()) | fields))

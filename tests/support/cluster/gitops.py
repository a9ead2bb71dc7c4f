"""Runs the Argo CD instructions of docs/how-to/gitops.md against a real Argo CD.

The Application and the troubleshooting commands are read from the page itself, so that the tests
fail if the page is wrong.
"""

import json
import shutil
import subprocess
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from pathlib import Path

import yaml

from tests.support.cluster.kubectl import Json, Namespace
from tests.support.manifests.deployments import values_on
from tests.support.manifests.examples import EXAMPLES, OUR_IMAGE, ROOT
from tests.support.pages.blocks import block_of
from tests.support.pages.shell import Pasted, Shell
from tests.support.waiting import wait_until

PAGE = ROOT / "docs" / "how-to" / "gitops.md"

SYNC_SECONDS = 400
FINAL_PHASES = ("Succeeded", "Failed", "Error")


def read_application(namespace: Namespace) -> Json:
    """Returns the page's Application, adapted to the test.

    It installs from a new Git repository with a copy of our charts, and uses the images under test
    and the values in examples/values/strict.yaml.
    """
    application: Json = values_on(PAGE, "kind: Application")
    application["spec"]["destination"]["namespace"] = namespace.name
    repository = namespace.folder / "git"
    source = application["spec"]["source"]
    _commit_charts(repository, source["targetRevision"])
    source["repoURL"] = repository.as_uri()
    own = source["helm"]["valuesObject"]
    values = yaml.safe_load((EXAMPLES / "values" / "strict.yaml").read_text())
    values["couchdiscover"] |= own.pop("couchdiscover")
    values["couchdiscover"]["image"] = namespace.images[OUR_IMAGE]
    values["image"] = namespace.images["docker.io/library/couchdb"]
    own |= values
    return application


def _commit_charts(repository: Path, tag: str) -> None:
    shutil.copytree(ROOT / "charts", repository / "charts", symlinks=True)
    git = ["git", "-c", "user.name=test", "-c", "user.email=test@example.org"]
    for command in (["init", "-q"], ["add", "."], ["commit", "-qm", "The charts"], ["tag", tag]):
        subprocess.run([*git, *command], cwd=repository, check=True)


@dataclass
class Application:
    """An Application in a running Argo CD."""

    namespace: Namespace
    manifest: Json
    environment: Mapping[str, str]
    """The environment for shell commands such as ``argocd``."""

    @property
    def values(self) -> Json:
        """The values of the chart."""
        values: Json = self.manifest["spec"]["source"]["helm"]["valuesObject"]
        return values

    @property
    def operation(self) -> Json:
        """The state of the running sync, or of the last one. Empty before the first sync."""
        found = json.loads(self.shell("kubectl get -n argocd application db -o json"))
        operation: Json = found.get("status", {}).get("operationState", {})
        return operation

    def apply(self, **values: object) -> None:
        """Creates the Application, or changes its values."""
        self.values.update(values)
        (self.namespace.folder / "db.yaml").write_text(json.dumps(self.manifest))
        self.follow("kubectl apply")

    def shell(self, command: str) -> str:
        """Runs a command, and returns its output. Raises AssertionError if it fails."""
        ended = self._paste(command)
        assert ended.code == 0, f"{command}: {ended.out[-2000:]}{ended.err}"
        return ended.out

    def _paste(self, commands: str) -> Pasted:
        commands = commands.replace("-n couchdb ", f"-n {self.namespace.name} ")
        return Shell(self.namespace.folder, dict(self.environment)).paste(commands)

    def follow(self, start: str) -> str:
        """Runs the page's block that begins with these words, and returns its output."""
        return self.shell(block_of(PAGE, start))

    def assert_no_sync_after(self, start: str, failing: str) -> None:
        """Asserts that a block starts no sync if the command that begins with ``failing`` fails."""
        block, last_sync = block_of(PAGE, start), self.operation["startedAt"]
        assert failing in block
        assert self._paste(block.replace(failing, "false")).code != 0
        assert self.operation["startedAt"] == last_sync

    def sync_to(self, phase: str, **values: object) -> str:
        """Changes values, waits for the automated sync, and asserts that it ends in this phase.

        Returns the output of ``argocd app get``, which is what the operator sees.
        """
        self.apply(**values)
        return self.wait_for_sync(phase)

    def wait_for_sync(self, phase: str) -> str:
        """Like ``sync_to``, but without changing any values."""
        self.wait_until(lambda operation: operation["phase"] in FINAL_PHASES)
        operation = self.operation
        assert operation["phase"] == phase, operation.get("message")
        return self.follow("argocd app get")

    def wait_until(self, holds: Callable[[Json], bool]) -> None:
        """Waits until the state of a sync of the present values meets a condition."""

        def is_reached() -> bool:
            operation = self.operation
            source = operation.get("syncResult", {}).get("source", {})
            return source.get("helm", {}).get("valuesObject") == self.values and holds(operation)

        wait_until(is_reached, SYNC_SECONDS, pause=2)

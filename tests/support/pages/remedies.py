"""Lets a test paste the commands of problems.md and repairs.md into a shell beside a sandbox.

A sandbox has no containers, so kubectl is a stand-in: ``kubectl exec`` runs its command on this
machine, where curl's configuration redirects localhost:5984 to the pod's node. Any other call of
kubectl is only recorded. tests/e2e/test_volumes.py uses the real kubectl, as does
``copy_database``.
"""

import json
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from couchdiscover_sandbox.real import RealNode
from tests.support.cluster.kubectl import Namespace
from tests.support.manifests.examples import ROOT
from tests.support.pages.blocks import block_of, blocks_named, filled_in
from tests.support.pages.shell import Shell
from tests.support.setups.sandbox import Sandbox

PROBLEMS = ROOT / "docs/reference/problems.md"
REPAIRS = ROOT / "docs/how-to/repairs.md"

STAND_INS = f"""
set -u
couchdiscover() {{ '{sys.executable}' -P -m couchdiscover "$@" >&2; }}
kubectl() {{
  if [ "$1" = exec ]; then CURL_HOME=$PWD/$2 "${{@:6}}"; else echo "$*" >>kubectl.log; fi
}}
"""


def json_values(output: str) -> list[Any]:
    """Parses the JSON values that several commands have printed."""
    values, decoder = [], json.JSONDecoder()
    while output := output.lstrip():
        value, end = decoder.raw_decode(output)
        values.append(value)
        output = output[end:]
    return values


@dataclass
class Operator:
    """A reader of the page, whose shell has the function ``couch`` and keeps its variables."""

    sandbox: Sandbox
    folder: Path

    def __post_init__(self) -> None:
        self._shell = Shell(self.folder, prelude=STAND_INS)

    def paste(self, start: str, **values: str) -> list[Any]:
        """Runs the block of either page that begins with ``start``, and returns CouchDB's
        responses. Raises CalledProcessError if a line fails."""
        (page,) = (page for page in (PROBLEMS, REPAIRS) if blocks_named(page.read_text(), start))
        block = filled_in(block_of(page, start), values)
        if "POD" in values and isinstance(node := self.sandbox.nodes[values["POD"]], RealNode):
            block = block.replace("/opt/couchdb/data", str(node.data))
        return json_values(self.type(block))

    def type(self, commands: str) -> str:
        """Runs any commands, and returns their output. Raises CalledProcessError."""
        for pod in self.sandbox.existing:
            host, port = self.sandbox.address(pod)
            (self.folder / pod).mkdir(exist_ok=True)
            (self.folder / pod / ".curlrc").write_text(f"connect-to localhost:5984:{host}:{port}\n")
        login = self.sandbox.deployment
        variables = {"COUCHDB_USER": login.user, "COUCHDB_PASSWORD": login.password}
        variables |= self.sandbox.environment() | {"no_proxy": "*"}
        couch = block_of(REPAIRS, "couch() {")
        return self._shell.paste(couch + commands, **variables).check()

    @property
    def kubectl_calls(self) -> list[str]:
        """The arguments of each call of kubectl, except ``kubectl exec``."""
        log = self.folder / "kubectl.log"
        return log.read_text().splitlines() if log.exists() else []


def copy_database(name: str, source: tuple[Namespace, str], target: tuple[Namespace, str]) -> None:
    """Follows "Copying a database" in a shell inside the target pod. Raises AssertionError."""

    def address(namespace: Namespace, pod: str) -> str:
        login = namespace.bash(pod, 'printf %s "$COUCHDB_USER:$COUCHDB_PASSWORD"')
        return f"http://{login}@{namespace.get('pod', pod)['status']['podIP']}:5984"

    blocks = "".join(block_of(REPAIRS, start) for start in ("database=", "curl"))
    script = (
        f"FROM={address(*source)} TO={address(*target)}\n{filled_in(blocks, {'DATABASE': name})}"
    )
    namespace, pod = target
    namespace.kubectl("exec", "--stdin", pod, "--container=couchdb", "--", "bash", text=script)

"""Writes the chart's guards into the pod of examples/statefulset.

kustomize reads no file outside an example's folder, so the example needs a copy.
``nox -s pages`` updates it, and a test checks that it is up to date.
"""

import re
from textwrap import indent

from tests.support.manifests.examples import EXAMPLES, ROOT

MANIFEST = EXAMPLES / "statefulset" / "couchdb.yaml"
BLOCK = re.compile(r"(?<=# Generated from charts/couchdb-cluster/files.\n)(?: {14}.*\n|\n)*")
SCRIPTS = ("refuse-copied-pod", "check-volume", "drop-compactions", "keep-apart", "start-closed")

WITHOUT_VALUES = {
    "storage.subPath": "the subPath of CouchDB's mount",
    "config.couchdb.database_dir": "database_dir",
    "podSecurityContext": "the pod's securityContext",
}
"""What the advice says instead of the chart's values."""


def render() -> str:
    """Returns the manifest with the present scripts."""
    files = ROOT / "charts" / "couchdb-cluster" / "files"
    script = "\n".join((files / f"{name}.sh").read_text() for name in SCRIPTS)
    for value, field in WITHOUT_VALUES.items():
        script = script.replace(value, field)
    return BLOCK.sub(lambda _: indent(script, " " * 14), MANIFEST.read_text())


if __name__ == "__main__":
    MANIFEST.write_text(render())

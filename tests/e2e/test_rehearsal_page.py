"""Guards against a rehearsal in docs/how-to/manifests.md that fails. It starts no pod.

test_word_for_word.py runs the command that needs a running installation.
"""

import pytest

from tests.support.manifests.helm import OFFICIAL_CHART
from tests.support.pages.example_copies import copy_example
from tests.support.pages.terminal import Terminal

PAGE = "docs/how-to/manifests.md"


@pytest.mark.runs(PAGE, "kubectl kustomize", "couchdiscover demo", "kubectl apply", "helm template")
def test_the_steps(namespace, tmp_path):
    terminal = Terminal(namespace, tmp_path)
    terminal.install_helm_and_couchdiscover()
    copy_example("initcontainer", terminal.folder)
    terminal.follow(PAGE, "kubectl kustomize")
    assert "Verified: 3 nodes" in terminal.follow(PAGE, "couchdiscover demo")
    assert "statefulset.apps/couchdb" in terminal.follow(PAGE, "kubectl apply")
    assert namespace.get("statefulsets")["items"] == []

    # Helm reads couchdb/couchdb as a folder if there is one, so it needs no repository.
    (terminal.folder / "couchdb").mkdir()
    (terminal.folder / "couchdb" / "couchdb").symlink_to(OFFICIAL_CHART)
    uuid = "0123456789abcdef" * 2
    (terminal.folder / "values.yaml").write_text(f"couchdbConfig: {{couchdb: {{uuid: {uuid}}}}}")
    terminal.follow(PAGE, "helm template")
    assert "kind: StatefulSet" in (terminal.folder / "couchdb.yaml").read_text()

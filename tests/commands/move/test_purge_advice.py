"""The advice in the warning about purges during a move is safe to follow.

A move can undo a purge that happens while it runs. Following the advice must remove the documents
that came back, but not those that clients have created again since.
"""

import json

import pytest

from tests.support.manifests.examples import ROOT
from tests.support.pages.blocks import block_of
from tests.support.pages.pasting import paste
from tests.support.running.runs import form_cluster
from tests.support.setups.documents import paths_by_pod
from tests.support.setups.nodes import ask, put, send_request

PAGE = "docs/how-to/moving-data.md"
FIRST = "couchdb-0"
OLD, NEW = {"value": "old"}, {"value": "new"}


@pytest.mark.runs(PAGE, "purges=")
@pytest.mark.usefixtures("each_shell")
def test_repeating_the_purges_spares_documents_that_were_created_again(newest_or_real):
    """A purged id can have come back, have been created again with any content, or both."""
    sandbox = form_cluster(newest_or_real(1))

    def send(method, path, body=None):
        return ask(sandbox, FIRST, f"/app/{path}", method, body)

    def read(name):
        return send_request(sandbox, FIRST, f"/app/{name}?conflicts=true").json()

    put(sandbox, FIRST, "/app?q=1")
    names = "came-back", "other-content", "same-content", "came-back-beside-new"
    purges = {name: [send("PUT", name, OLD)["rev"]] for name in names}
    send("POST", "_purge", purges)
    created_again = {"other-content": NEW, "same-content": OLD, "came-back-beside-new": NEW}
    for name, content in created_again.items():
        send("PUT", name, content)
    # This is how internal replication brings a revision back.
    returning = [{"_id": name, "_rev": purges[name][0], **OLD} for name in names if "back" in name]
    ((pod, file),) = paths_by_pod(sandbox, "app")
    ask(sandbox, pod, f"{file}/_bulk_docs", "POST", {"docs": returning, "new_edits": False})

    def has_purged_revision(name):
        return purges[name][0] in [read(name)["_rev"], *read(name).get("_conflicts", ())]

    # The revision alone does not show whether the same content came back or was written again.
    assert [name for name in names if not has_purged_revision(name)] == ["other-content"]

    # The operator skips the document with the same content, and overlooks the other two.
    repeat = block_of(ROOT / PAGE, "purges=").replace("orders", "app")
    assert paste(sandbox, repeat).code != 0, "the file is missing"
    body = json.dumps({name: purges[name] for name in names if name != "same-content"})
    assert paste(sandbox, f"echo '{body}' >purges.json\n{repeat}").code == 0
    assert read("came-back")["error"] == "not_found"
    assert {name: {"value": read(name)["value"]} for name in created_again} == created_again
    assert not has_purged_revision("came-back-beside-new")

"""Documents that are updated more often than ``_revs_limit`` while a new copy waits for its turn.

Each database is one scenario, and all of them move in one run on real nodes.
"""

import secrets

import pytest

from tests.support.running.runs import form_cluster
from tests.support.setups.documents import paths_by_pod
from tests.support.setups.nodes import ask, put
from tests.support.setups.real_moves import move, start_move, wait_for_kill
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.moves]

FIRST = "couchdb-0"
VIEW = {"views": {"all": {"map": "function (doc) { emit(doc._id) }"}}}
ONLY_OWNERS = {"validate_doc_update": "function (doc) { if (doc.owner) throw {forbidden: 'no'} }"}
FILE = {"a.txt": {"content_type": "text/plain", "data": "YWFh", "revpos": 1}}
OTHER_FILE = {"b.txt": {"content_type": "text/plain", "data": "YmJi"}}
SAME_FILE = {"a.txt": {"stub": True, "revpos": 1}}

SCENARIOS = {  # the first revisions, how many updates follow, and what they leave
    "updated": ([{}], 1100, {}),
    "deleted": ([{}], 1100, {"_deleted": True}),
    "very-busy": ([{}], 200_000, {}),
    "conflicted": ([{"side": 1}, {"side": 2}], 1100, {}),
    "same-attachment": ([{"_attachments": FILE}], 1100, {"_attachments": SAME_FILE}),
    "new-attachment": ([{"_attachments": FILE}], 1100, {"_attachments": OTHER_FILE}),
    "validated": ([{}], 1100, {"owner": "ann"}),
}
BEGIN_AGAIN = {"new-attachment", "validated"}


def store(sandbox, database, fields, ids):
    document = {"_id": "busy", "_revisions": {"start": len(ids), "ids": ids}, **fields}
    body = {"docs": [document], "new_edits": False}
    assert ask(sandbox, FIRST, f"/{database}/_bulk_docs?w=2", "POST", body) == []


def test_busy_documents_keep_their_leaves_and_their_rows(real_sandbox):
    sandbox = form_cluster(real_sandbox(2))
    leaves, roots = {}, {}
    for name, (firsts, _, _) in SCENARIOS.items():
        put(sandbox, FIRST, f"/{name}?q=1")
        put(sandbox, FIRST, f"/{name}/_design/by", VIEW)
        ask(sandbox, FIRST, f"/{name}/_bulk_docs", "POST", {"docs": [{}] * 600})
        roots[name] = [secrets.token_hex(16) for _ in firsts]
        for fields, root in zip(firsts, roots[name], strict=True):
            store(sandbox, name, fields, [root])
    paths = {name: dict(paths_by_pod(sandbox, name))[FIRST] for name in SCENARIOS}

    def new_files():
        return {name: ask(sandbox, "couchdb-2", path)["uuid"] for name, path in paths.items()}

    wait_for_kill(sandbox, start_move(sandbox, "scale", "--replicas=3", patches="die_when_filled"))
    sandbox.network.sleep(10)  # the new copy replicates back 5 s after a change
    filled = new_files()
    for name, (_, updates, fields) in SCENARIOS.items():
        leaves[name] = set()
        for root in roots[name]:
            ids = [*(secrets.token_hex(16) for _ in range(updates)), root]
            store(sandbox, name, fields, ids)
            leaves[name].add(f"{len(ids)}-{ids[0]}")
    put(sandbox, FIRST, "/validated/_design/owners", ONLY_OWNERS)
    for pod, path in paths_by_pod(sandbox, "updated"):  # a purge would now take its row away
        ask(sandbox, pod, f"{path}/_design/by/_view/all?limit=0")
    move(sandbox, "scale", "--replicas=3")

    assert {name for name, uuid in new_files().items() if uuid != filled[name]} <= BEGIN_AGAIN
    for name in SCENARIOS:
        ask(sandbox, FIRST, f"/{name}/_sync_shards", "POST")
    wait_until(
        lambda: not ask(sandbox, FIRST, "/_node/_local/_system")["internal_replication_jobs"]
    )
    for name in SCENARIOS:
        copies = paths_by_pod(sandbox, name)
        assert len(copies) == 3
        for pod, path in copies:
            changes = ask(sandbox, pod, f"{path}/_changes?style=all_docs")["results"]
            (found,) = (change["changes"] for change in changes if change["id"] == "busy")
            rows = ask(sandbox, pod, f'{path}/_design/by/_view/all?key="busy"')["rows"]
            assert {leaf["rev"] for leaf in found} == leaves[name], (name, pod)
            assert len(rows) == (name != "deleted"), (name, pod)
            assert ask(sandbox, pod, path)["purge_seq"] == 0, (name, pod)

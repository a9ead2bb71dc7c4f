"""Scaling that is repeated or reversed, on real nodes.

The volumes then still hold shard files from the earlier attempt. These tests guard against losing
the last writes to those files, bringing back deleted documents from them, and letting a returning
pod become Ready before it has joined.
"""

import secrets
import time
from functools import partial
from typing import Any
from urllib.parse import quote

import pytest

from couchdiscover_sandbox.couchdb.volume import has_hash
from tests.support.histories.limits import said
from tests.support.histories.scaling.actions import OLD_FILE
from tests.support.pages.old_files import OldFile
from tests.support.pages.pasting import paste
from tests.support.running.runs import form_cluster, run
from tests.support.setups.nodes import ask, put, send_request
from tests.support.setups.situations import configure
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.moves]

FIRST = "couchdb-0"
FIRST_HOOK = "scale", "--phase=before", "--replicas=3"
LAST_HOOK = "scale", "--phase=after"

PUSH_SECONDS = 12
"""In this time, CouchDB brings a write to all copies."""

ONLY_THE_AUTHOR = "function (doc, old, user) { if (doc.by !== user.name) throw {forbidden: 'no'} }"

ANN = {"name": "ann", "password": "of-ann", "roles": [], "type": "user"}
NOTE = {"content_type": "text/plain", "data": "aGVsbG8="}

Row = dict[str, Any]


def installed(make, nodes):
    sandbox = make(nodes)
    run(sandbox, *LAST_HOOK).expect(0)
    put(sandbox, FIRST, "/app")
    return sandbox


def add(sandbox, prefix, size=0):
    documents = [{"_id": f"{prefix}{n}", "text": secrets.token_hex(size)} for n in range(8)]
    return list(ask(sandbox, FIRST, "/app/_bulk_docs", "POST", {"docs": documents}))


def wear_and_delete(sandbox, rows):
    """Deletes documents after 1,100 updates. These come in hundreds, as by replication."""
    for row in rows:
        revision = row["rev"]
        for _ in range(11):
            position, digest = revision.split("-")
            ids = [secrets.token_hex(16) for _ in range(100)]
            history = {"start": int(position) + 100, "ids": [*ids, digest]}
            body = {"docs": [{"_id": row["id"], "_revisions": history}], "new_edits": False}
            assert ask(sandbox, FIRST, "/app/_bulk_docs?w=3", "POST", body) == []
            revision = f"{history['start']}-{ids[0]}"
        ask(sandbox, FIRST, f"/app/{row['id']}?w=3&rev={revision}", "DELETE")
    assert readable(sandbox, rows) == []


def readable(sandbox, rows):
    time.sleep(PUSH_SECONDS)
    return [row for row in rows if send_request(sandbox, FIRST, f"/app/{row['id']}?r=3").ok]


def write_late(sandbox, document):
    """Writes to each old file of the drained pods. Its node stops before it has pushed that."""
    rows = []
    for pod in sandbox.pods[3:]:
        for path in ask(sandbox, pod, "/_node/_local/_all_dbs"):
            if "/app." in path:
                names = (f"late-{secrets.token_hex(4)}" for _ in range(99))
                name = next(name for name in names if has_hash(path.split("/")[1], name))
                file = f"/_node/_local/{quote(path, safe='')}"
                rows.append(ask(sandbox, pod, f"{file}/{name}", "PUT", document))
        sandbox.stop(pod, kill=True)
        sandbox.replace(pod)
        assert "rebalance" not in said(run(sandbox, pod=pod).expect(0))
    assert rows
    assert readable(sandbox, rows) == []
    return rows


def follow_the_page(sandbox, refusal, user=""):
    """Runs the commands of "Old files" for each warning. Only a ``user`` saves documents."""
    files = OLD_FILE.findall(said(refusal))
    assert files
    for pod, path in files:
        steps = OldFile(sandbox, pod, path, "app")
        unwanted = "missing | grep -v ^late- >kept; mv kept" if user else "missing >"
        assert "?rev=" in paste(sandbox, steps.begin).out
        commands = f"{steps.begin}{unwanted} unwanted.txt\n{steps.save(user)}{steps.delete}"
        assert paste(sandbox, commands).out.endswith('{"ok":true}\n')


def test_pods_that_return_together_join_before_they_are_ready(real_sandbox):
    sandbox = installed(real_sandbox, 3)
    sandbox.scale(5)
    run(sandbox, *LAST_HOOK, "--no-rebalance").expect(0)
    run(sandbox, *FIRST_HOOK).expect(0)
    sandbox.scale_with_claims(3)
    run(sandbox, *LAST_HOOK).expect(0)
    put(sandbox, FIRST, "/new")
    put(sandbox, FIRST, "/new/first", {})
    sandbox.scale_with_claims(5)
    for pod in sandbox.pods[3:]:
        run(sandbox, pod=pod).expect(0)
        assert sandbox.nodes[pod].name in ask(sandbox, FIRST, "/_membership")["cluster_nodes"]
        assert ask(sandbox, pod, "/new/first")["_id"] == "first"


def test_a_repeated_drain_saves_late_writes_and_nothing_deleted(real_sandbox):
    sandbox = installed(real_sandbox, 3)
    add(sandbox, "ballast", 200_000)
    sandbox.scale(6)
    run(sandbox, *LAST_HOOK).expect(0)
    deleted = add(sandbox, "middle")
    run(sandbox, *FIRST_HOOK).expect(0)  # Helm has stopped waiting, so the pods stay
    wear_and_delete(sandbox, deleted)
    run(sandbox, *FIRST_HOOK).expect(0)
    late = write_late(sandbox, {})
    run(sandbox, *FIRST_HOOK).expect(0)
    assert readable(sandbox, deleted + late) == late
    wear_and_delete(sandbox, late)
    follow_the_page(sandbox, run(sandbox, *FIRST_HOOK).expect(6, "cannot copy all writes"))
    run(sandbox, *FIRST_HOOK).expect(0)
    assert readable(sandbox, deleted + late) == []


def test_the_way_out_for_a_late_write_that_only_its_author_may_save(real_sandbox):
    sandbox = installed(real_sandbox, 4)
    add(sandbox, "early")
    put(sandbox, FIRST, "/_users/org.couchdb.user:ann", ANN)
    put(sandbox, FIRST, "/app/_security", {"members": {"names": ["ann"]}})
    run(sandbox, *FIRST_HOOK).expect(0)
    late = write_late(sandbox, {"by": "ann", "_attachments": {"note": NOTE}})
    put(sandbox, FIRST, "/app/_design/rule?w=3", {"validate_doc_update": ONLY_THE_AUTHOR})
    refusal = run(sandbox, "scale", "--replicas=3").expect(6, "`validate_doc_update` refuses")
    assert sandbox.replicas == 4
    follow_the_page(sandbox, refusal, user=f"ann:{ANN['password']}")
    run(sandbox, "scale", "--replicas=3").expect(0)
    for row in late:
        assert send_request(sandbox, FIRST, f"/app/{row['id']}/note").text == "hello"


def test_one_pass_opens_the_way_back_after_a_scale_up(real_sandbox):
    sandbox = installed(real_sandbox, 3)
    kept, deleted = add(sandbox, "ballast", 200_000), add(sandbox, "busy")
    run(sandbox, "scale", "--replicas=5").expect(0)
    wear_and_delete(sandbox, deleted)
    refusal = run(sandbox, "scale", "--replicas=3").expect(6, "could come back", steps=[])
    follow_the_page(sandbox, refusal)
    run(sandbox, "scale", "--replicas=3").expect(0)
    assert readable(sandbox, kept + deleted) == kept


def test_replications_without_a_document_start_after_the_scale_down(real_sandbox):
    """Through whichever pod they are started, CouchDB also gives them to the drained node."""
    sandbox = form_cluster(real_sandbox(2))
    put(sandbox, FIRST, "/orders?q=1")
    configure(sandbox, sandbox.pods, "cluster/n", "1")
    url = "http://{}:{}/orders".format(*sandbox.address(FIRST))
    login = {"username": sandbox.deployment.user, "password": sandbox.deployment.password}
    send = partial(ask, sandbox, FIRST)

    def start_replications():
        for name in map(str, range(8)):
            end = {"url": url, "auth": {"basic": login}, "headers": {"X-Number": name}}
            job = {"source": end, "target": end, "continuous": True, "doc_ids": [name]}
            send("/_replicate", "POST", job)
        wait_until(lambda: len(send("/_scheduler/jobs")["jobs"]) == 8)

    start_replications()
    drained = run(sandbox, "drain", "--replicas=1", "--allow-one-copy").expect(0)
    assert "start them again after the scale-down" in said(drained)
    sandbox.scale(1)
    run(sandbox).expect(0)
    start_replications()

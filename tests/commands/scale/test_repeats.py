"""Scaling that is repeated or reversed, on real nodes.

The volumes then still hold shard files from the earlier attempt. This guards against losing the
last writes to those files, and against bringing back deleted documents from them.
test_old_files.py has more cases, on simulated nodes.
"""

import secrets
import time
from urllib.parse import quote

import pytest

from couchdiscover_sandbox.couchdb.volume import has_hash
from tests.support.histories.limits import said
from tests.support.histories.scaling.actions import OLD_FILE
from tests.support.pages.old_files import OldFile
from tests.support.pages.pasting import paste
from tests.support.running.runs import run
from tests.support.setups.nodes import ask, put, send_request
from tests.support.setups.real_moves import with_short_waits

pytestmark = [pytest.mark.slow, pytest.mark.moves]

FIRST, LAST = "couchdb-0", "couchdb-3"
FIRST_HOOK = "scale", "--phase=before", "--replicas=3"
LAST_HOOK = "scale", "--phase=after"

PUSH_SECONDS = 12
"""In this time, CouchDB brings a write to all copies."""

ONLY_THE_AUTHOR = "function (doc, old, user) { if (doc.by !== user.name) throw {forbidden: 'no'} }"

ANN = {"name": "ann", "password": "of-ann", "roles": [], "type": "user"}
NOTE = {"content_type": "text/plain", "data": "aGVsbG8="}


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


def readable(sandbox, rows):
    time.sleep(PUSH_SECONDS)
    return [row for row in rows if send_request(sandbox, FIRST, f"/app/{row['id']}?r=3").ok]


def write_late(sandbox, database, document):
    """Writes to each old file that the drained pod has of a database."""
    rows = []
    for path in ask(sandbox, LAST, "/_node/_local/_all_dbs"):
        if f"/{database}." in path:
            names = (f"late-{secrets.token_hex(4)}" for _ in range(99))
            name = next(name for name in names if has_hash(path.split("/")[1], name))
            file = f"/_node/_local/{quote(path, safe='')}"
            rows.append(ask(sandbox, LAST, f"{file}/{name}", "PUT", document))
    assert rows
    return rows


def follow_the_page(sandbox, refusal, database, user=""):
    """Runs the commands of "Old files" for each warning. Only a ``user`` saves documents."""
    files = OLD_FILE.findall(said(refusal))
    assert files
    for pod, path in files:
        steps = OldFile(sandbox, pod, path, database)
        unwanted = "missing | grep -v ^late- >kept; mv kept" if user else "missing >"
        assert "?rev=" in paste(sandbox, steps.begin).out
        commands = f"{steps.begin}{unwanted} unwanted.txt\n{steps.save(user)}{steps.delete}"
        assert paste(sandbox, commands).out.endswith('{"ok":true}\n')


def test_the_way_back_after_a_scale_up_saves_late_writes_and_nothing_deleted(real_sandbox):
    sandbox = with_short_waits(real_sandbox(3))
    run(sandbox, *LAST_HOOK).expect(0)
    put(sandbox, FIRST, "/app")
    kept, deleted = add(sandbox, "ballast", 200_000), add(sandbox, "busy")
    run(sandbox, "scale", "--replicas=4").expect(0)
    wear_and_delete(sandbox, deleted)
    refusal = run(sandbox, "scale", "--replicas=3").expect(6, "could come back", steps=[])
    follow_the_page(sandbox, refusal, "app")

    put(sandbox, FIRST, "/_users/org.couchdb.user:ann", ANN)
    put(sandbox, FIRST, "/notes")
    ask(sandbox, FIRST, "/notes/_bulk_docs", "POST", {"docs": [{}] * 20})
    put(sandbox, FIRST, "/notes/_security", {"members": {"names": ["ann"]}})
    middle = add(sandbox, "middle")
    run(sandbox, *FIRST_HOOK).expect(0)  # Helm has stopped waiting, so the pod stays
    wear_and_delete(sandbox, middle)
    deleted += middle
    run(sandbox, *FIRST_HOOK).expect(0)

    late = write_late(sandbox, "app", {})
    notes = write_late(sandbox, "notes", {"by": "ann", "_attachments": {"note": NOTE}})
    sandbox.stop(LAST, kill=True)  # before it has pushed these writes
    sandbox.replace(LAST)
    assert "rebalance" not in said(run(sandbox, pod=LAST).expect(0))
    assert readable(sandbox, deleted + late) == []
    put(sandbox, FIRST, "/notes/_design/rule?w=3", {"validate_doc_update": ONLY_THE_AUTHOR})
    refusal = run(sandbox, "scale", "--replicas=3").expect(6, "`validate_doc_update` refuses")
    assert sandbox.replicas == 4
    follow_the_page(sandbox, refusal, "notes", user=f"ann:{ANN['password']}")
    run(sandbox, *FIRST_HOOK).expect(0)
    assert readable(sandbox, deleted + late) == late

    wear_and_delete(sandbox, late)
    follow_the_page(sandbox, run(sandbox, *FIRST_HOOK).expect(6, "cannot copy all writes"), "app")
    run(sandbox, "scale", "--replicas=3").expect(0)
    assert readable(sandbox, kept + deleted + late) == kept
    for row in notes:
        assert send_request(sandbox, FIRST, f"/notes/{row['id']}/note").text == "hello"

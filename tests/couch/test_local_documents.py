"""Guards against overlooking a ``_local`` document, or a difference between two of them.

CouchDB does not replicate local documents, so we copy those of clients when a shard copy is
refilled. They must be distinguished from CouchDB's own checkpoints.
"""

import msgspec
import pytest

from couchdiscover.commands.move.journal import digest
from couchdiscover.couch.local_documents import local_rows_in
from tests.support.running.runs import form_cluster, run
from tests.support.setups.nodes import ask, put
from tests.support.setups.shard_files import local_document_of
from tests.support.waiting import wait_until

FIRST = {"_rev": "0-7", "z": {"b": 1, "a": [2]}, "a": None}
REORDERED = {"a": None, "z": {"a": [2], "b": 1}, "_rev": "0-7"}


def test_the_order_of_keys_is_kept_but_does_not_count():
    first = local_document_of(FIRST)
    assert (first.revision, str(first.content())) == (7, str(FIRST))
    reordered = local_document_of(REORDERED)
    assert str(reordered.content()) == str(REORDERED)
    assert (reordered, hash(reordered)) == (first, hash(first))
    assert digest({"d": reordered}) == digest({"d": first})


def test_copies_share_a_document():
    page = msgspec.json.encode({"rows": [{"key": "_local/a", "doc": FIRST}]})
    (first,), (second,) = local_rows_in([page]), local_rows_in([page[:20], page[20:]])
    assert (first.id, first.document.content()) == ("_local/a", FIRST)
    assert second.document is first.document


@pytest.mark.parametrize("rest", [{}, {"doc": None}, {"doc": []}], ids=str)
def test_a_row_without_its_document_is_not_left_out(rest):
    with pytest.raises(msgspec.DecodeError):
        local_rows_in([msgspec.json.encode({"rows": [{"key": "_local/a", **rest}]})])


@pytest.mark.parametrize(
    "change", [{"_rev": "0-8"}, {"a": 0}, {"z": {"b": 1, "a": [2, 2]}}], ids=str
)
def test_any_other_difference_counts(change):
    first, other = local_document_of(FIRST), local_document_of(FIRST | change)
    assert first != other
    assert digest({"d": first}) != digest({"d": other})


@pytest.mark.in_ci
def test_a_refill_brings_all_local_documents_of_clients(newest_or_real):
    """They fill several pages, and some have names like CouchDB's own checkpoints."""
    sandbox = form_cluster(newest_or_real(2))
    put(sandbox, "couchdb-0", "/app?q=1")
    names = {"purge-log", "purge-mrview-log", *(f"device-{number}" for number in range(120))}
    for name in names:
        put(sandbox, "couchdb-0", f"/app/_local/{name}", {"seq": 1})
    put(sandbox, "couchdb-0", "/app/_local/purge-own-index", {"purge_seq": 0, "type": "own"})
    sandbox.replace("couchdb-1", data=False)
    run(sandbox, pod="couchdb-1").expect(0)
    wait_until(lambda: ask(sandbox, "couchdb-1", "/_up")["status"] == "ok", clock=sandbox.network)
    (path,) = (p for p in ask(sandbox, "couchdb-1", "/_node/_local/_all_dbs") if "/app." in p)
    rows = ask(sandbox, "couchdb-1", f"/_node/_local/{path.replace('/', '%2F')}/_local_docs")[
        "rows"
    ]
    found = {row["id"].removeprefix("_local/") for row in rows}
    assert {name for name in found if not name.startswith("shard-sync-")} == names

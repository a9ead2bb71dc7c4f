"""Checks that simulated and real nodes respond alike to ``_revs_diff``, even for odd lists.

The simulator was once more lenient than CouchDB, which hid that ``adopt`` refused good backups.
"""

import pytest

from tests.support.setups.nodes import ask

ANCESTOR, LEAF, UNKNOWN = f"1-{'a' * 32}", f"2-{'b' * 32}", f"9-{'c' * 32}"

REVISIONS = {
    "none": [],
    "a leaf": [LEAF],
    "a leaf twice": [LEAF, LEAF],
    "an ancestor twice": [ANCESTOR, ANCESTOR],
    "a leaf and its ancestor": [LEAF, ANCESTOR],
    "an unknown one twice": [UNKNOWN, UNKNOWN],
}


def answers_of(sandbox):
    ask(sandbox, "couchdb-0", "/odd?q=1", "PUT")
    (path,) = (
        name for name in ask(sandbox, "couchdb-0", "/_node/_local/_all_dbs") if "odd" in name
    )
    file = f"/_node/_local/{path.replace('/', '%2F')}"
    document = {"_id": "x", "_rev": LEAF, "_revisions": {"start": 2, "ids": ["b" * 32, "a" * 32]}}
    ask(
        sandbox, "couchdb-0", f"{file}/_bulk_docs", "POST", {"docs": [document], "new_edits": False}
    )
    return {
        case: ask(sandbox, "couchdb-0", f"{file}/_revs_diff", "POST", {"x": revisions})
        for case, revisions in REVISIONS.items()
    }


@pytest.mark.slow
@pytest.mark.in_ci
def test_both_kinds_of_nodes_agree(real_sandbox, make_sandbox):
    real = answers_of(real_sandbox(1))
    assert real["a leaf twice"] == {"x": {"missing": [LEAF]}}
    assert answers_of(make_sandbox(1)) == real

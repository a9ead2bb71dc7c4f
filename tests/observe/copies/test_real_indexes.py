"""On real nodes, no change of an idle database may lack from an index when its wait has ended."""

import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import NamedTuple

import pytest

from tests.support.running.runs import form_cluster, start
from tests.support.setups.large_database import SAVE_SECONDS, VIEW, document, pending_changes, store
from tests.support.setups.nodes import ask, put
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.moves]

FIRST, LAST = "couchdb-0", "couchdb-2"


class Data(NamedTuple):
    databases: int
    documents: int
    designs: int
    milliseconds: int = 0
    """What the first view's map function needs for a document."""


CASES = {
    "two design documents": Data(1, 12_000, 2),
    "30 design documents": Data(1, 3000, 30),
    "300 small databases": Data(300, 10, 1),
    "a slow map function": Data(1, 1500, 2, milliseconds=40),
}


def with_indexes(make, data):
    sandbox = form_cluster(make(3, ini={"chttpd_auth": {"iterations": "10"}}))
    names = [f"db{number}" for number in range(data.databases)]

    def design(number):
        pause = f"var end = Date.now() + {0 if number else data.milliseconds};"
        function = f"function (doc) {{ {pause} while (Date.now() < end); emit({number}) }}"
        return {"_id": f"_design/d{number}", "views": {"all": {"map": function}}}

    def create(name):
        put(sandbox, FIRST, f"/{name}?q=2")
        empty = [dict[str, object]()] * data.documents
        for documents in (empty, [*map(design, range(data.designs))]):
            ask(sandbox, FIRST, f"/{name}/_bulk_docs?w=3", "POST", {"docs": documents})

    with ThreadPoolExecutor(2) as pool:
        list(pool.map(create, names))
    wait_until(lambda: not pending_changes(partial(ask, sandbox, FIRST), names), 900, pause=5)
    return sandbox, names


def test_the_audit_notices_a_node_without_indexes(real_sandbox):
    sandbox = form_cluster(real_sandbox(3))
    for channels in ("batch_channels", "incremental_channels"):  # then the indexer builds nothing
        put(sandbox, LAST, f"/_node/_local/_config/ken/{channels}", "0")
    put(sandbox, FIRST, "/orders?q=2")
    store(partial(ask, sandbox), FIRST, "orders", [*map(document, range(20)), VIEW])
    time.sleep(SAVE_SECONDS)  # the other nodes build theirs
    assert all(pending_changes(partial(ask, sandbox, LAST), ["orders"]) for _ in range(20))


@pytest.mark.parametrize("data", CASES.values(), ids=CASES)
def test_a_refill_and_a_move_leave_nothing_unindexed(real_sandbox, data):
    sandbox, names = with_indexes(real_sandbox, data)
    sandbox.replace(LAST, data=False)
    assert start(sandbox, pod=LAST).wait(1200).expect(0).json["warnings"] == []
    # The last databases are the last to be indexed, so read them first.
    assert pending_changes(partial(ask, sandbox, LAST), reversed(names)) == 0

    sandbox.scale(4)
    patches = "audit_indexes expect_short_requests"
    moved = start(form_cluster(sandbox), "rebalance", TEST_PATCHES=patches).wait(1200).expect(0)
    assert any(step["step"] == "copy_shards" for step in moved.json["steps"])

"""On real nodes, no change of an idle database may lack from an index when its wait has ended."""

import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import NamedTuple

import pytest

from couchdiscover.net.workers import batches
from couchdiscover.observe.copies.index_wait import (
    BIG_CHANNELS,
    FEW_CHANGES,
    LONG_SECONDS,
    SMALL_CHANNELS,
)
from tests.support.running.runs import form_cluster, start
from tests.support.setups.large_database import SAVE_SECONDS, VIEW, document, pending_changes, store
from tests.support.setups.nodes import ask, put
from tests.support.setups.real_moves import move
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

FIRST, LAST = "couchdb-0", "couchdb-2"


class Data(NamedTuple):
    documents: int
    designs: int
    milliseconds: int = 0
    """What the first view's map function needs for a document."""


DATABASES = {
    "many-documents": Data(5 * FEW_CHANGES, 2),
    "many-designs": Data(300, BIG_CHANNELS + 2),
    "slow-map-function": Data(100, 2, milliseconds=30 * LONG_SECONDS),
    **{f"small{number}": Data(10, 1) for number in range(SMALL_CHANNELS // 2 + 5)},
}
"""Each kind exceeds one of the indexer's limits. A database has two ranges."""


def create(sandbox, name):
    data = DATABASES[name]

    def design(number):
        pause = f"var end = Date.now() + {0 if number else data.milliseconds};"
        function = f"function (doc) {{ {pause} while (Date.now() < end); emit({number}) }}"
        return {"_id": f"_design/d{number}", "views": {"all": {"map": function}}}

    put(sandbox, FIRST, f"/{name}?q=2")
    # On a busy machine, one request with all documents would exceed CouchDB's own timeout.
    for documents in (*batches([{}] * data.documents, 1000), [*map(design, range(data.designs))]):
        ask(sandbox, FIRST, f"/{name}/_bulk_docs?w=3", "POST", {"docs": [*documents]})


def test_the_audit_notices_a_node_without_indexes(real_sandbox):
    sandbox = form_cluster(real_sandbox(3))
    for channels in ("batch_channels", "incremental_channels"):  # then the indexer builds nothing
        put(sandbox, LAST, f"/_node/_local/_config/ken/{channels}", "0")
    put(sandbox, FIRST, "/orders?q=2")
    store(partial(ask, sandbox), FIRST, "orders", [*map(document, range(20)), VIEW])
    time.sleep(SAVE_SECONDS)  # the other nodes build theirs
    assert all(pending_changes(partial(ask, sandbox, LAST), ["orders"]) for _ in range(20))


@pytest.mark.moves
def test_a_refill_and_a_move_leave_nothing_unindexed(real_sandbox):
    sandbox = form_cluster(real_sandbox(3))
    names = sorted(DATABASES)
    with ThreadPoolExecutor(2) as pool:
        list(pool.map(partial(create, sandbox), names))
    wait_until(lambda: not pending_changes(partial(ask, sandbox, FIRST), names), 900, pause=5)
    sandbox.replace(LAST, data=False)
    assert start(sandbox, pod=LAST).wait(1200).expect(0).json["warnings"] == []
    # The last databases are the last to be indexed, so read them first.
    assert pending_changes(partial(ask, sandbox, LAST), reversed(names)) == 0

    sandbox.scale(4)
    moved = move(form_cluster(sandbox), "rebalance", patches="audit_indexes")
    assert any(step["step"] == "copy_shards" for step in moved.json["steps"])

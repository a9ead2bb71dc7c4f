"""Guards against mistaking a copy that counts fewer purges for a restored one, and vice versa.

Each copy counts its own purges, so only real nodes show how their numbers can differ.
"""

import pytest

from tests.support.running.runs import form_cluster, run
from tests.support.setups.documents import paths_by_pod
from tests.support.setups.nodes import ask, has_equal_copies, put
from tests.support.waiting import repeating

pytestmark = pytest.mark.slow

FIRST, LAST = "couchdb-0", "couchdb-1"


def create(sandbox, database, count):
    """Creates a database with one range, and returns the body of a request that purges it all."""
    put(sandbox, FIRST, f"/{database}?q=1&n=2")
    rows = ask(sandbox, FIRST, f"/{database}/_bulk_docs", "POST", {"docs": [{}] * count})
    synchronize(sandbox)
    return {row["id"]: [row["rev"]] for row in rows}


def synchronize(sandbox):
    """Waits until CouchDB has replicated both ways, which it does 5 s after a change."""
    sandbox.network.sleep(8)


def count_purges(sandbox, database):
    return [ask(sandbox, *copy)["purge_seq"] for copy in sorted(paths_by_pod(sandbox, database))]


def test_a_copy_that_was_filled_after_purges_is_not_outdated_but_a_restored_one_is(real_sandbox):
    sandbox = form_cluster(real_sandbox(2))
    ask(sandbox, FIRST, "/orders/_purge", "POST", create(sandbox, "orders", 10))
    put(sandbox, FIRST, "/orders/_purged_infos_limit", 2)
    put(sandbox, FIRST, "/orders/kept", {})
    synchronize(sandbox)
    ask(sandbox, FIRST, "/orders/_compact", "POST", {})
    synchronize(sandbox)
    sandbox.lose_volume(LAST)
    run(sandbox).expect(0)
    synchronize(sandbox)
    all_purges, remembered = count_purges(sandbox, "orders")
    assert remembered < all_purges
    # Writes to a single file keep it ahead of the other, as writes in flight do for a moment.
    for pod, path in paths_by_pod(sandbox, "orders"):
        with repeating({lambda: ask(sandbox, pod, path, "POST", {}): 0.05}):  # noqa: B023
            assert "copies_outdated" not in run(sandbox, "check", "--all-copies").problems

    # A restored copy stays outdated, even after it has caught up.
    purge = create(sandbox, "notes", 1)
    snapshot = sandbox.volume(LAST)
    ask(sandbox, FIRST, "/notes/_purge", "POST", purge)
    synchronize(sandbox)
    sandbox.restore(LAST, snapshot)
    run(sandbox, "check", "--wait", "--for=serving")
    ask(sandbox, FIRST, "/notes/_bulk_docs", "POST", {"docs": [{}] * 20})
    synchronize(sandbox)
    assert count_purges(sandbox, "notes") == [1, 0]
    assert not has_equal_copies(sandbox, "notes")
    assert "copies_outdated" in run(sandbox, "check", "--all-copies").expect(3).problems

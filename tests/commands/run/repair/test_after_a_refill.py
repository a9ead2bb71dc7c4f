"""Once a lost volume has been refilled and verified, no later run may treat it as lost again.

Otherwise an ordinary restart would put the node into maintenance mode, or a second refill would
undo newer writes. The last two tests confirm that ``Promises``, the check after each command,
notices wrong values on a refilled volume.
"""

import pytest

from tests.support.checks.promises import Promises
from tests.support.running.runs import call_after_requests, run
from tests.support.setups.documents import ANN_ONLY
from tests.support.setups.nodes import ask, put, start_pod, stop_pods
from tests.support.setups.orders import (
    FIRST,
    POD,
    SECOND,
    file_on,
    local_values,
    with_local_documents,
)
from tests.support.setups.situations import configure

pytestmark = [pytest.mark.slow, pytest.mark.in_ci]


def refill_while_a_peer_is_down(make):
    sandbox = with_local_documents(make)
    stop_pods(sandbox, FIRST)
    sandbox.lose_volume(POD)
    run(sandbox, pod=POD).expect(0, "Verified: 1 node and 5 shard copies")
    return sandbox


def test_later_runs_undo_no_write_and_begin_no_maintenance_mode(make_sandbox):
    sandbox = refill_while_a_peer_is_down(make_sandbox)
    put(sandbox, POD, "/orders/_local/cursor", {"at": 2})
    ask(sandbox, POD, "/orders/_local/lock?rev=0-1", "DELETE")
    start_pod(sandbox, FIRST)
    run(sandbox, pod=FIRST).expect(0)
    assert local_values(sandbox, POD) == local_values(sandbox, SECOND) == {"cursor": 2}
    run(sandbox).expect(0)
    assert local_values(sandbox, POD) == {"cursor": 2}
    sandbox.restart(POD)
    assert "close_node" not in run(sandbox, pod=POD).step_kinds


def test_what_was_skipped_is_named_once(make_sandbox):
    sandbox = with_local_documents(make_sandbox)
    put(sandbox, FIRST, "/orders/_purged_infos_limit", 7)
    stop_pods(sandbox, FIRST)
    sandbox.lose_volume(POD)
    warnings = str(run(sandbox, pod=POD).expect(0).json["warnings"])
    assert "in maintenance mode: orders. When all nodes are back" in warnings
    assert f"{POD} was refilled without unavailable nodes: {FIRST}." in warnings
    assert "refilled" not in str(run(sandbox, pod=POD).expect(0).json["warnings"])
    start_pod(sandbox, FIRST)
    put(sandbox, SECOND, "/orders/_purged_infos_limit", 7)
    assert file_on(sandbox, POD).settings["_purged_infos_limit"] == 7


def test_a_job_that_has_waited_meanwhile_brings_nothing_back(make_sandbox):
    sandbox = refill_while_a_peer_is_down(make_sandbox)
    local = sandbox.node(POD).volume.dbs.local
    marker = local.pop("couchdiscover")  # the Job begins right before the pod's run ends

    def go_on():
        local["couchdiscover"] = marker
        sandbox.ask(POD, "DELETE", "/orders/_local/lock")
        start_pod(sandbox, FIRST)

    call_after_requests(sandbox, "/_membership", go_on, 10)
    run(sandbox).expect(0)
    assert local_values(sandbox, POD) == {"cursor": 1}


@pytest.mark.parametrize("fault", ["outdated local document", "nolb"])
def test_the_check_behind_all_tests_objects_to_a_wrong_value(make_sandbox, fault):
    sandbox = with_local_documents(make_sandbox)
    sandbox.lose_volume(POD)
    promises = Promises(sandbox, ["run"], POD)
    ended = run(sandbox, pod=POD).expect(0)
    if fault == "nolb":
        configure(sandbox, [POD], "couchdb/maintenance_mode", "nolb")
    else:
        local = file_on(sandbox, POD).local
        local["cursor"] = {**local["cursor"], "at": 0}
    with pytest.raises(AssertionError, match="Exit code 0 is not true"):
        promises.check(ended)


def test_a_warning_excuses_only_its_own_subject(make_sandbox):
    sandbox = with_local_documents(make_sandbox)
    put(sandbox, FIRST, "/other?q=1")
    # With three different values, including the new file's default, CouchDB's vote has no result.
    file_on(sandbox, FIRST, "other").settings["_security"] = ANN_ONLY
    file_on(sandbox, "couchdb-1", "other").settings["_security"] = {}
    sandbox.lose_volume(POD)
    promises = Promises(sandbox, ["run"], POD)
    ended = promises.check(run(sandbox, pod=POD).expect(0))
    assert "different permissions: other." in str(ended.json["warnings"])
    file_on(sandbox, POD).settings["_security"] = {}
    with pytest.raises(AssertionError, match=r"lacks _security in shards/.*/orders"):
        promises.check(ended)

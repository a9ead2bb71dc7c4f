"""What a move must preserve besides documents: local documents and ``couch_peruser``.

Comparing the documents would not reveal that a local document is outdated, or that
``couch_peruser`` has stopped.
"""

import re

import pytest

from couchdiscover_sandbox.http import Request
from tests.support.running.runs import call_after_requests, form_cluster, run
from tests.support.setups.move_trouble import (
    interrupt_when_named,
    kill_when,
)
from tests.support.setups.nodes import (
    ask,
    create_database_on,
    intercept,
    put,
    remove_member,
)
from tests.support.setups.orders import FIRST, NEW, POD, SECOND, local_values, with_local_documents
from tests.support.setups.situations import configure

pytestmark = [pytest.mark.slow, pytest.mark.in_ci]

PERUSER = "/_node/_local/_config/couch_peruser/enable"


def kill_before_peruser_is_set(sandbox, *words):
    ended = kill_when(sandbox, lambda r: r.is_write and r.path == PERUSER, *words, timeout="10s")
    assert ended.code in (4, 6)


def with_users(make, nodes):
    sandbox = with_local_documents(make, nodes)
    configure(sandbox, sandbox.pods, "couch_peruser/enable", "true")
    put(sandbox, FIRST, "/_users/org.couchdb.user:ann", {})
    return sandbox


@pytest.mark.parametrize("is_killed", [False, True])
def test_an_added_copy_gets_the_newest_local_documents(make_sandbox, is_killed):
    sandbox = with_users(make_sandbox, 2)
    sandbox.stop(FIRST)  # as in each rolling restart
    put(sandbox, SECOND, "/orders/_local/cursor", {"at": 2, "_rev": "0-1"})
    put(sandbox, SECOND, "/orders/_local/lock", {"at": 2})
    put(sandbox, SECOND, "/orders/_local/device", {"at": 1})
    sandbox.start(FIRST)
    form_cluster(sandbox)
    if is_killed:
        kill_before_peruser_is_set(sandbox, "scale", "--replicas=3")
    run(sandbox, "scale", "--replicas=3").expect(0)
    assert local_values(sandbox, POD) == {"cursor": 2, "device": 1, "lock": 2}


def test_a_moved_copy_gets_nothing_that_most_copies_have_replaced(make_sandbox):
    sandbox = with_local_documents(make_sandbox)
    put(sandbox, FIRST, "/orders/_local/cursor", {"at": 7, "_rev": "0-6"})
    sandbox.stop(FIRST)
    put(sandbox, SECOND, "/orders/_local/cursor", {"at": 1})
    ask(sandbox, SECOND, "/orders/_local/lock", "DELETE")
    sandbox.start(FIRST)
    sandbox.scale(4)
    run(form_cluster(sandbox), "drain", f"--pod={POD}").expect(0)
    assert local_values(sandbox, NEW) == {"cursor": 1}


def with_a_lost_source(make):
    """Interrupts a move from NEW to POD, removes NEW, and returns the path of the moving file."""
    sandbox = form_cluster(make(4))
    name = create_database_on(sandbox, {sandbox.nodes[pod].name for pod in (FIRST, SECOND, NEW)})
    put(sandbox, FIRST, f"/{name}/_local/cursor", {"at": 1})
    interrupt_when_named(sandbox, "drain", "--replicas=3", timeout="3s")
    suffix = bytes(ask(sandbox, FIRST, f"/_node/_local/_dbs/{name}")["shard_suffix"]).decode()
    gone = sandbox.nodes[NEW].name
    sandbox.scale(3)
    remove_member(sandbox, FIRST, gone)
    sandbox.network.skip(60)
    return sandbox, f"/_node/_local/shards%2F00000000-ffffffff%2F{name}{suffix}"


@pytest.mark.parametrize("newer", [FIRST, SECOND])
def test_a_copy_whose_source_is_gone_gets_the_local_documents_of_all_others(make_sandbox, newer):
    """The two copies that stand in for the source have missed different writes."""
    sandbox, file = with_a_lost_source(make_sandbox)
    for pod in (FIRST, SECOND):
        put(sandbox, pod, f"{file}/_local/only-{pod}", {"at": 1})
        put(sandbox, pod, f"{file}/_local/cursor", {"at": 2, "_rev": "0-1"})
    put(sandbox, newer, f"{file}/_local/cursor", {"at": 3, "_rev": "0-2"})
    run(sandbox, "rebalance").expect(0)
    wanted = {"cursor": 3, f"only-{FIRST}": 1, f"only-{SECOND}": 1}
    found = {key: sandbox.ask(POD, "GET", f"{file}/_local/{key}").get("at") for key in wanted}
    assert found == wanted


def test_a_copy_whose_source_is_gone_gets_a_value_that_was_still_changing(make_sandbox):
    sandbox, file = with_a_lost_source(make_sandbox)
    cursor, readings = f"{file}/_local/cursor", list[Request]()
    for pod in (FIRST, SECOND):
        put(sandbox, pod, cursor, {"at": 2, "_rev": "0-1"})

    def write_before_the_second_comparison(pod, request):
        if pod == SECOND and request.path.endswith(f"{file.split('%2F')[-1]}/_revs_limit"):
            readings.append(request)
            if len(readings) == 3:  # the first reading is for the baseline
                sandbox.ask(SECOND, "PUT", cursor, {"at": 3, "_rev": "0-2"})

    intercept(sandbox, write_before_the_second_comparison)
    run(sandbox, "rebalance").expect(0)
    assert ask(sandbox, POD, cursor)["at"] == 3


@pytest.mark.parametrize("command", ["rebalance", "run"])
def test_the_next_run_restarts_peruser_after_a_kill(make_sandbox, command):
    sandbox = with_users(make_sandbox, 2)
    kill_before_peruser_is_set(sandbox, "scale", "--replicas=3")
    run(sandbox, "check").expect(3, "couch_peruser")
    requests = run(sandbox, command).expect(0).requests
    assert {request.pod for request in requests if request.path == PERUSER} == {FIRST, SECOND}
    assert PERUSER not in {request.path for request in run(sandbox, command).expect(0).requests}


@pytest.mark.parametrize("function", ["old", "new"])
def test_a_validation_that_changes_during_the_fill(make_sandbox, function):
    sandbox, path = with_local_documents(make_sandbox, 2), "/orders/_design/rules"
    put(sandbox, FIRST, path, {"validate_doc_update": "old"})
    design = ask(sandbox, FIRST, path) | {"validate_doc_update": function}
    call_after_requests(sandbox, "/_bulk_docs", lambda: sandbox.ask(FIRST, "PUT", path, design), 0)
    ended = run(sandbox, "scale", "--replicas=3").expect(0)
    assert "validate_doc_update" not in str(ended.json["warnings"])
    deleted = [
        r for r in ended.requests if r.method == "DELETE" and re.search(r"orders\.\d+$", r.path)
    ]
    assert any(request.pod == "couchdb-2" for request in deleted) is (function == "new")


def test_a_refill_enables_peruser_again(make_sandbox):
    sandbox = with_users(make_sandbox, 3)
    sandbox.lose_volume(POD)
    configure(sandbox, [POD], "couch_peruser/enable", "false")
    run(sandbox, pod=POD).expect(0)
    assert ask(sandbox, POD, PERUSER) == "true"


def test_a_repeated_adoption_starts_the_replications(make_sandbox):
    sandbox = with_local_documents(make_sandbox)
    put(sandbox, FIRST, "/_replicator/backup", {})
    sandbox.rename(namespace="restored")
    sandbox.network.skip(60)
    configure(sandbox, sandbox.pods, "couch_peruser/enable", "true")
    kill_before_peruser_is_set(sandbox, "adopt", "--replications=start")
    steps = run(sandbox, "adopt", "--replications=start").expect(0).step_kinds
    assert {"enable_peruser", "start_replications"} <= {*steps}

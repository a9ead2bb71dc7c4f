"""Guards against a command that reports success while shard copies are incomplete.

Exit code 0 must mean that the copies are complete, or the output must say that they were not
checked. The tests restart pods and replace volumes, whose copies must then be refilled.
"""

import pytest

from couchdiscover.observe.copies import search
from couchdiscover.observe.copies.file_settings import ADMINS_ONLY
from couchdiscover_sandbox.http import Response
from tests.support.running.runs import form_cluster, run
from tests.support.setups.documents import ANN_ONLY, of_copies, paths_by_pod, write
from tests.support.setups.nodes import (
    ask,
    count_documents,
    create_database_on,
    create_documents,
    has_equal_copies,
    intercept,
    put,
    send_request,
    separate,
)
from tests.support.setups.orders import with_settled_orders
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


def behind(make):
    """couchdb-2 was away while documents were written, and CouchDB does not bring them."""
    sandbox = with_settled_orders(make)
    sandbox.stop("couchdb-2")
    write(sandbox, "orders", range(100, 140))
    sandbox.pause_replication("couchdb-2")
    sandbox.start("couchdb-2")
    return sandbox


# --- a pod that was away ---


def test_a_restarted_pod_becomes_ready_when_it_has_caught_up(sandbox):
    put(sandbox, "couchdb-0", "/orders")
    sandbox.stop("couchdb-2")
    sandbox.network.replication.batch, sandbox.network.replication.fill_rate = 2, 1.0
    write(sandbox, "orders", range(40))
    sandbox.replace("couchdb-2")
    ended = run(sandbox, pod="couchdb-2").expect(0)
    assert has_equal_copies(sandbox, "orders") is True, ended.err
    assert (ended.json["verified"], ended.json["not_checked"]) == (["1 node", "6 shard copies"], [])


def test_a_lost_push_is_started_again(make_sandbox):
    sandbox, syncs = behind(make_sandbox), list[str]()

    def lose_first(_, request):
        if request.path.endswith("/_sync_shards"):
            syncs.append(request.path)
            if len(syncs) == 2:
                sandbox.resume_replication("couchdb-2")

    intercept(sandbox, lose_first)
    assert run(sandbox, pod="couchdb-2").code == 0
    assert syncs == ["/orders/_sync_shards"] * 2
    assert has_equal_copies(sandbox, "orders")


@pytest.mark.parametrize("refuses", [False, True], ids=["down", "refuses the credentials"])
def test_unavailable_peers_do_not_block_a_pod(make_sandbox, refuses):
    sandbox, refusal = behind(make_sandbox), Response(401, {"error": "unauthorized"})
    if refuses:
        intercept(sandbox, lambda pod, _: refusal if pod in ("couchdb-0", "couchdb-1") else None)
    else:
        sandbox.stop("couchdb-0")
        sandbox.stop("couchdb-1")
    ended = run(sandbox, pod="couchdb-2").expect(0)
    assert ended.json["verified"] == (["1 node"] if refuses else [])
    assert "Not checked: couchdb-0, couchdb-1 (unavailable); 6 shard copies" in ended.last_line
    assert ("could lack documents" in str(ended.json["warnings"])) is refuses


@pytest.mark.in_ci
def test_a_pod_that_does_not_catch_up_becomes_ready_only_if_it_must_not_wait(make_sandbox):
    sandbox = behind(make_sandbox)
    ended = run(sandbox, "--timeout=4s", pod="couchdb-2").expect(4)
    assert ended.json["verified"] == []
    assert "couchdb-2 to have complete shard copies" in ended.last_line
    ended = run(sandbox, "--no-wait-for-copies", pod="couchdb-2").expect(0)
    assert "sync_shards" in ended.step_kinds
    assert "not verified as complete: couchdb-2 (2 shard copies)" in ended.json["warnings"][0]
    assert ended.last_line.endswith("Verified: 4 shard copies. 1 warning.")
    separate(sandbox, "couchdb-2")
    run(sandbox, "--timeout=20s", pod="couchdb-2").expect(4, "to be connected to all members")


def test_a_refill_that_advances_does_not_time_out(sandbox):
    put(sandbox, "couchdb-0", "/large?q=1")
    write(sandbox, "large", range(12))
    sandbox.network.skip(60)
    sandbox.network.replication.batch, sandbox.network.replication.fill_rate = 1, 0.2
    sandbox.lose_volume("couchdb-2")
    ended = run(sandbox, "--timeout=15s").expect(0)
    assert has_equal_copies(sandbox, "large") is True, ended.last_line


# --- lost volumes ---


@pytest.mark.in_ci
def test_a_lost_volume_is_remembered_until_its_copies_are_verified(make_sandbox, monkeypatch):
    monkeypatch.setattr(search, "SAMPLE", 0)
    sandbox = form_cluster(make_sandbox(3))
    create_documents(sandbox, "couchdb-0", "orders")
    sandbox.network.skip(60)
    sandbox.pause_replication("couchdb-2", 2)
    sandbox.lose_volume("couchdb-2")
    sandbox.network.skip(20)
    assert run(sandbox, "--no-wait-for-copies", pod="couchdb-2").code == 0
    assert run(sandbox, "check").reason == "copies_incomplete"
    sandbox.resume_replication("couchdb-2")
    sandbox.network.skip(20)
    assert run(sandbox, "check").problems == {"volume_unverified": "warning"}
    assert run(sandbox).code == 0
    assert run(sandbox, "check").problems == {}


def test_all_volumes_are_replaced_one_by_one(newest_or_real):
    sandbox = form_cluster(newest_or_real(3))
    for copies in (2, 3):
        put(sandbox, "couchdb-0", f"/n{copies}?n={copies}")
        write(sandbox, f"n{copies}", range(8))
        settings = {"_security": ANN_ONLY, "_revs_limit": 5000, "_purged_infos_limit": 7000}
        for part, value in {**settings, "_local/state": {"v": 1}}.items():
            put(sandbox, "couchdb-0", f"/n{copies}/{part}", value)
    wait_until(
        lambda: of_copies(sandbox, "n3", "_security") == [ANN_ONLY] * 6, clock=sandbox.network
    )
    for pod in reversed(sandbox.pods):
        sandbox.replace(pod, data=False)
        ended = run(sandbox, pod=pod).expect(0)
        assert "copy_database_settings" in ended.step_kinds, ended.err
    for copies in (2, 3):
        database = f"n{copies}"
        assert of_copies(sandbox, database, "_security") == [ANN_ONLY] * 2 * copies
        assert of_copies(sandbox, database, "_revs_limit") == [5000] * 2 * copies
        states = of_copies(sandbox, database, "_local_docs")
        assert sum("_local/state" in str(rows) for rows in states) == copies
        assert ask(sandbox, "couchdb-1", f"/{database}")["doc_count"] == 8
        for pod in sandbox.pods:
            assert ask(sandbox, pod, f"/{database}/_purged_infos_limit") == 7000
    assert run(sandbox, "check").problems == {"copies_too_few": "warning"}  # of "n2"


@pytest.mark.in_ci
def test_a_refilled_copy_is_not_a_source_of_settings(sandbox):
    """Two of three volumes are lost together, so most copies have the defaults.

    CouchDB's vote then resets ``_security`` on the third copy too, which is a documented limit. It
    leaves ``_revs_limit`` alone, and the default of 1,000 would win if a new copy were a source.
    """
    create_documents(sandbox, "couchdb-0", "orders")
    put(sandbox, "couchdb-0", "/orders/_revs_limit", 50)
    sandbox.network.skip(60)
    sandbox.lose_volume("couchdb-0")
    sandbox.lose_volume("couchdb-1")
    sandbox.network.skip(60)
    assert run(sandbox, "check").reason == "copies_incomplete"
    assert run(sandbox).code == 0
    assert of_copies(sandbox, "orders", "_revs_limit") == [50] * 6


@pytest.mark.in_ci
def test_where_the_others_disagree_a_refilled_copy_gives_the_least_access(sandbox):
    put(sandbox, "couchdb-0", "/orders?q=1")
    for (pod, path), security in zip(paths_by_pod(sandbox, "orders"), ({}, ANN_ONLY), strict=False):
        put(sandbox, pod, f"{path}/_security", security)
    sandbox.lose_volume("couchdb-2")
    sandbox.network.skip(60)
    put(sandbox, "couchdb-2", f"{path}/_security", {})  # as with default_security = everyone
    ended = run(sandbox, pod="couchdb-2").expect(0)
    assert "different permissions: orders" in str(ended.json["warnings"])
    assert of_copies(sandbox, "orders", "_security") == [{}, ANN_ONLY, ADMINS_ONLY]
    assert run(sandbox, "check").problems == {"security_differs": "warning"}
    put(sandbox, "couchdb-0", "/orders/_security", ANN_ONLY)
    assert run(sandbox, "check").problems == {}


@pytest.mark.in_ci
def test_lost_documents_fail_until_the_loss_is_accepted(sandbox):
    database = create_database_on(sandbox, {sandbox.nodes["couchdb-2"].name})
    write(sandbox, database, [1])
    sandbox.network.skip(60)
    put(sandbox, "couchdb-0", "/later")
    sandbox.network.skip(60)
    assert run(sandbox, "check").problems == {"copies_too_few": "warning"}
    sandbox.lose_volume("couchdb-2")
    sandbox.network.skip(60)
    assert send_request(sandbox, "couchdb-0", f"/{database}/d1").status_code == 404
    for ended in (run(sandbox, pod="couchdb-2"), run(sandbox, "check", "--for=serving")):
        ended.expect(0)
        assert "were lost" in str(ended.json["warnings"])
    for command in ("run", "check", "check --wait", "rebalance", "drain --pod=couchdb-2"):
        run(sandbox, *command.split()).expect(3, reason="shards_lost")
    assert run(sandbox, "--accept-data-loss").code == 0
    assert [run(sandbox, command).code for command in ("run", "check")] == [0, 0]
    assert count_documents(sandbox, database) == {"00000000-ffffffff": {"couchdb-2": 0}}

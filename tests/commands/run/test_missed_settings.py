"""A restarted node takes the permissions, limits, local documents and purges that it has missed.

What could go wrong: it takes an outdated value from a peer that has opened first, a tie makes the
older value win, a failed read passes for equality, or a deleted local document comes back.
"""

import pytest

from couchdiscover.cluster.nodes import OPENED_WITHOUT
from couchdiscover_sandbox.http import Response
from tests.support.running.runs import form_cluster, run
from tests.support.running.scheduler import run_together
from tests.support.setups.documents import ANN_ONLY, paths_by_pod
from tests.support.setups.nodes import ask, intercept, put, send_request
from tests.support.setups.orders import FIRST, POD, SECOND, file_on
from tests.support.setups.situations import configure
from tests.support.setups.starts import is_open, killed_at_each_write, start_like_the_chart

NEW = ANN_ONLY, 5000, {"changed": "new", "created": "new"}
ERROR = Response(500, {"error": "error", "reason": "of the test"})


def with_missed_changes(make):
    """Returns the sandbox, in which the pod is down, and a function that reads a pod's settings."""
    sandbox = form_cluster(make(3))
    put(sandbox, FIRST, "/orders?q=1")
    put(sandbox, FIRST, "/orders/d0?w=3", {})
    for name in ("deleted", "changed"):
        put(sandbox, FIRST, f"/orders/_local/{name}?w=3", {"value": "old"})
    paths = dict(paths_by_pod(sandbox, "orders"))
    sandbox.network.sleep(2)
    sandbox.stop(POD)
    ask(sandbox, FIRST, "/orders/_local/deleted?rev=0-1", "DELETE")
    for name in ("changed", "created"):
        put(sandbox, FIRST, f"/orders/_local/{name}", {"value": "new"})
    for name, value in {"_revs_limit": 5000, "_security": ANN_ONLY}.items():
        send_request(sandbox, FIRST, f"/orders/{name}", "PUT", value)  # fails for the third copy
    sandbox.network.sleep(2)

    def settings_of(pod):
        path = paths[pod]
        rows = ask(sandbox, pod, f"{path}/_local_docs?include_docs=true")["rows"]
        local = {row["id"][7:]: row["doc"]["value"] for row in rows if "value" in row["doc"]}
        limit = ask(sandbox, pod, f"{path}/_revs_limit")
        return ask(sandbox, pod, f"{path}/_security"), limit, local

    assert settings_of(FIRST) == NEW
    return sandbox, settings_of


def records(sandbox):
    return [ask(sandbox, pod, f"/_node/_local/_config/{OPENED_WITHOUT}") for pod in sandbox.pods]


@pytest.mark.parametrize("is_second_down", [False, True], ids=["a rollout", "another pod is down"])
def test_the_node_takes_the_settings_of_peers_that_stayed_open(newest_or_real, is_second_down):
    sandbox, settings_of = with_missed_changes(newest_or_real)
    if is_second_down:
        sandbox.stop(SECOND)
    start_like_the_chart(sandbox, POD)
    run(sandbox, pod=POD).expect(0)
    assert settings_of(POD) == NEW


def test_after_an_outage_the_majority_decides_and_not_the_first_to_open(newest_or_real):
    sandbox, settings_of = with_missed_changes(newest_or_real)
    for pod in (FIRST, SECOND):
        sandbox.stop(pod)
    start_like_the_chart(sandbox, POD)
    sandbox.network.sleep(2)
    start_like_the_chart(sandbox, FIRST)
    old = settings_of(POD)
    run(sandbox, pod=POD).expect(0)
    assert "different permissions: orders" in run(sandbox, pod=FIRST).expect(0).err
    assert (settings_of(FIRST), settings_of(POD)) == (NEW, old), "a tie changes nothing"

    start_like_the_chart(sandbox, SECOND)
    run(sandbox, pod=SECOND).expect(0)
    sandbox.network.sleep(3)
    assert (settings_of(SECOND), settings_of(POD)[0]) == (NEW, ANN_ONLY)
    assert records(sandbox) == [{}] * 3


def test_all_pods_start_at_once_and_trust_each_other_afterwards(make_sandbox):
    sandbox, settings_of = with_missed_changes(make_sandbox)
    for pod in sandbox.pods:
        sandbox.stop(pod)
    for pod in sandbox.pods:
        start_like_the_chart(sandbox, pod)
    for ended in run_together(sandbox, sandbox.pods):
        ended.expect(0)
    assert [settings_of(pod) for pod in sandbox.pods] == [NEW] * 3
    assert records(sandbox) == [{}] * 3


def test_a_peer_in_the_users_maintenance_mode_is_not_trusted(make_sandbox):
    sandbox, settings_of = with_missed_changes(make_sandbox)
    configure(sandbox, [SECOND], "couchdb/maintenance_mode", "true")
    put(sandbox, FIRST, "/orders/_local/changed", {"value": "newest"})
    start_like_the_chart(sandbox, POD)
    run(sandbox, pod=POD).expect(0)
    assert settings_of(POD)[2]["changed"] == "newest"


@pytest.mark.parametrize("part", ["_security", "_revs_limit"])
@pytest.mark.parametrize("failing", [[POD], [FIRST, SECOND]], ids=["its own", "the peers'"])
def test_a_value_that_cannot_be_read_keeps_the_node_closed(make_sandbox, part, failing):
    sandbox, settings_of = with_missed_changes(make_sandbox)
    start_like_the_chart(sandbox, POD)

    def fail(pod, request):
        is_hit = pod in failing and "orders" in request.path and request.path.endswith(part)
        return ERROR if is_hit else None

    intercept(sandbox, fail)
    run(sandbox, "--timeout=1m", pod=POD).expect(4)
    assert not is_open(sandbox, POD)
    sandbox.intercept = None
    run(sandbox, pod=POD).expect(0)
    assert settings_of(POD) == NEW


def test_a_write_without_effect_keeps_the_node_closed(make_sandbox):
    sandbox, _ = with_missed_changes(make_sandbox)
    start_like_the_chart(sandbox, POD)
    accepted = Response(200, {"ok": True})
    intercept(sandbox, lambda _, r: accepted if r.is_write and "_revs_limit" in r.path else None)
    run(sandbox, "--timeout=20s", pod=POD).expect(4, "has not stored")
    assert not is_open(sandbox, POD)


@pytest.mark.slow
@pytest.mark.in_ci
def test_a_run_is_killed_after_each_write(make_sandbox):
    readers = {}

    def prepare():
        sandbox, readers["latest"] = with_missed_changes(make_sandbox)
        sandbox.stop(SECOND)
        start_like_the_chart(sandbox, POD)
        return sandbox

    for writes, sandbox in killed_at_each_write(prepare, POD):
        assert not is_open(sandbox, POD) or readers["latest"](POD) == NEW, writes
        run(sandbox, pod=POD).expect(0)
        assert readers["latest"](POD) == NEW, writes


def with_missed_purge(make):
    sandbox, _ = with_missed_changes(make)
    ask(
        sandbox,
        FIRST,
        "/orders/_purge",
        "POST",
        {"d0": [ask(sandbox, FIRST, "/orders/d0")["_rev"]]},
    )
    return sandbox


def test_the_node_stays_closed_until_it_has_a_missed_purge(make_sandbox):
    sandbox = with_missed_purge(make_sandbox)
    for pod in sandbox.pods:  # a replication carries purges in both directions
        sandbox.pause_replication(pod)
    start_like_the_chart(sandbox, POD)
    run(sandbox, "--timeout=8s", pod=POD).expect(4)
    for pod in sandbox.pods:
        sandbox.resume_replication(pod)
    run(sandbox, pod=POD).expect(0)
    assert "d0" not in file_on(sandbox, POD).docs


def test_a_node_opens_without_the_purged_document(any_sandbox):
    sandbox = with_missed_purge(any_sandbox)
    start_like_the_chart(sandbox, POD)
    run(sandbox, pod=POD).expect(0)
    assert ask(sandbox, POD, dict(paths_by_pod(sandbox, "orders"))[POD])["doc_count"] == 0


def test_no_node_waits_for_purges_that_are_not_replicated(make_sandbox):
    sandbox = with_missed_purge(make_sandbox)
    sandbox.pause_replication(POD)
    start_like_the_chart(sandbox, POD)
    configure(sandbox, sandbox.pods, "mem3/replicate_purges", "false")
    run(sandbox, pod=POD).expect(0)

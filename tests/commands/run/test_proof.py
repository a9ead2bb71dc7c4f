"""A closed node opens only with every write that got status 201, and no timeout opens it.

What could go wrong: it opens alone or beside an empty or disconnected peer, it stays closed
although a peer is there, or the way out of a sole survivor fails or is undone by the pod's own run.
"""

import re
import shlex
from functools import partial

import pytest

from couchdiscover.couch.records import VOLUME_MARKER
from couchdiscover.observe.copies import stalls
from couchdiscover_sandbox.http import Response
from couchdiscover_sandbox.testbed import API
from tests.support.running.runs import form_cluster, run
from tests.support.running.scheduler import run_together
from tests.support.setups.documents import ANN_ONLY, of_copies, write
from tests.support.setups.nodes import (
    ask,
    fail_requests,
    intercept,
    put,
    separate,
    start_in_order,
    stop_pods,
)
from tests.support.setups.orders import FIRST, POD, SECOND, file_on
from tests.support.setups.starts import (
    all_behind,
    is_open,
    killed_at_each_write,
    lacking,
    new_nodes,
    not_created,
    resolve_node_names,
    start_like_the_chart,
)

QUICK = "--timeout=8s"


def behind(make, nodes=3):
    """The pod is down, and has missed a document, a change of permissions and a database."""
    sandbox = form_cluster(make(nodes))
    put(sandbox, FIRST, f"/orders?q=1&n={nodes}")
    put(sandbox, FIRST, "/orders/d0?w=3", {})
    sandbox.network.sleep(2)
    sandbox.stop(POD)
    write(sandbox, "orders", [1])
    put(sandbox, FIRST, "/orders/_security", ANN_ONLY)
    put(sandbox, FIRST, "/invoices")
    return sandbox


def as_sole_survivor(make):
    sandbox = behind(make)
    sandbox.network.sleep(2)
    stop_pods(sandbox, FIRST, SECOND)
    start_like_the_chart(sandbox, POD)
    return sandbox


def bring_back(sandbox, pod, **options):
    sandbox.set_phase(pod, "running")
    start_like_the_chart(sandbox, pod, **options)


def assert_has_everything(sandbox):
    assert is_open(sandbox, POD)
    assert ask(sandbox, POD, "/orders/d1?r=1")["_id"] == "d1"
    assert "invoices" in ask(sandbox, POD, "/_all_dbs")


def test_the_first_pod_after_an_outage_waits_for_one_closed_peer(newest_or_real):
    sandbox = as_sole_survivor(newest_or_real)
    run(sandbox, QUICK, pod=POD).expect(4, "could lack writes of couchdb-0, couchdb-1")
    assert not is_open(sandbox, POD)
    bring_back(sandbox, FIRST)
    run(sandbox, pod=POD).expect(0)
    assert not is_open(sandbox, FIRST)
    assert_has_everything(sandbox)


@pytest.mark.parametrize("where", [None, POD], ids=["from outside", "in the pod"])
def test_the_command_in_the_log_opens_a_sole_survivor_for_good(newest_or_real, where):
    sandbox = as_sole_survivor(newest_or_real)
    log = run(sandbox, QUICK, pod=POD).expect(4).err
    (command,) = {*re.findall("INFO .*`couchdiscover (.*)`", log)}
    ended = run(sandbox, *shlex.split(command), pod=where).expect(0)
    assert "could lack their latest documents, permissions and databases" in ended.err
    assert not run(sandbox, *shlex.split(command), pod=where).expect(0).changed
    run(sandbox, QUICK, pod=POD).expect(0)  # as Kubernetes repeats it
    assert is_open(sandbox, POD)

    for pod in (FIRST, SECOND):
        bring_back(sandbox, pod)
    for pod in (FIRST, SECOND):
        run(sandbox, pod=pod).expect(0)
    sandbox.network.sleep(3)
    assert of_copies(sandbox, "orders", "_security") == [ANN_ONLY] * 3, "the survivor has won"


def test_a_survivor_is_opened_although_the_statefulset_was_scaled_down(make_sandbox):
    sandbox = behind(make_sandbox)
    sandbox.scale(1)
    start_like_the_chart(sandbox, FIRST)
    run(sandbox, QUICK, pod=FIRST).expect(4, "--start-alone")
    run(sandbox, "run", "--start-alone").expect(0)
    assert is_open(sandbox, FIRST)


@pytest.mark.slow
@pytest.mark.in_ci
def test_the_way_out_is_killed_after_each_write(make_sandbox, monkeypatch):
    def prepare():
        sandbox = as_sole_survivor(make_sandbox)
        environment = sandbox.environment
        alone = {"COUCHDISCOVER_START_ALONE": "true"}
        monkeypatch.setattr(sandbox, "environment", lambda pod=None: environment(pod) | alone)
        return sandbox

    for writes, sandbox in killed_at_each_write(prepare, POD):
        run(sandbox).expect(0)
        assert is_open(sandbox, POD), writes
        assert sandbox.node(POD).config.get("couchdiscover", "maintenance") == "none", writes


def test_an_empty_peer_does_not_count_and_opens_only_after_the_survivor(make_sandbox):
    sandbox = as_sole_survivor(make_sandbox)
    bring_back(sandbox, FIRST, empty=True)
    for pod in (FIRST, POD, FIRST):
        run(sandbox, QUICK, pod=pod).expect(4)
        assert not is_open(sandbox, pod)
    run(sandbox, "run", "--start-alone").expect(0)
    run(sandbox, pod=FIRST).expect(0)
    assert "d0" in file_on(sandbox, FIRST).docs


def test_copies_that_are_lost_for_good_hold_no_node_back(make_sandbox):
    sandbox = as_sole_survivor(make_sandbox)
    for pod in (FIRST, SECOND):
        bring_back(sandbox, pod, empty=True)
    for ended in run_together(sandbox, sandbox.pods):
        ended.expect(0)


def test_ranges_with_one_or_two_copies_hold_no_node_back(make_sandbox):
    sandbox = form_cluster(make_sandbox(3))
    for copies in (1, 2):
        put(sandbox, FIRST, f"/few{copies}?q=6&n={copies}")
    stop_pods(sandbox, SECOND)
    start_like_the_chart(sandbox, POD)
    assert "open without" not in run(sandbox, pod=POD).expect(0).err


def test_one_of_two_pods_opens_alone_because_each_write_has_reached_it(make_sandbox):
    sandbox = form_cluster(make_sandbox(2))
    stop_pods(sandbox, FIRST)
    start_like_the_chart(sandbox, SECOND)
    run(sandbox, pod=SECOND).expect(0)


def test_five_copies_need_two_peers(make_sandbox):
    sandbox = behind(partial(make_sandbox, ini={"cluster": {"n": "5"}}), 5)
    stop_pods(sandbox, SECOND, "couchdb-3", "couchdb-4")
    start_like_the_chart(sandbox, POD)
    run(sandbox, QUICK, pod=POD).expect(4, "stays closed")
    bring_back(sandbox, "couchdb-4")
    run(sandbox, pod=POD).expect(0)


def test_a_member_without_copies_needs_a_peer_for_the_shard_maps(make_sandbox):
    sandbox = form_cluster(make_sandbox(3))
    sandbox.scale(4)
    form_cluster(sandbox)
    stop_pods(sandbox, FIRST, SECOND, POD)
    start_like_the_chart(sandbox, "couchdb-3")
    run(sandbox, QUICK, pod="couchdb-3").expect(4, "stays closed")
    assert not is_open(sandbox, "couchdb-3")


@pytest.mark.parametrize("nodes", [2, 3])
@pytest.mark.parametrize("words", [(), ("--start-alone",)], ids=["by default", "--start-alone"])
def test_a_member_that_cannot_connect_stays_closed(make_sandbox, nodes, words):
    sandbox = form_cluster(make_sandbox(nodes))
    start_like_the_chart(sandbox, SECOND)
    separate(sandbox, SECOND)
    run(sandbox, QUICK, *words, pod=SECOND).expect(4, "Erlang cookie")
    assert not is_open(sandbox, SECOND)


def test_a_copy_that_fails_while_it_is_behind_keeps_the_node_closed(make_sandbox):
    """On a full disk, each failed write ends the process that has the file open."""
    sandbox = behind(make_sandbox)
    sandbox.pause_replication(POD)
    start_like_the_chart(sandbox, POD)
    error = Response(500, {"error": "badmatch", "reason": "{error,enospc}"})
    intercept(
        sandbox, lambda pod, request: error if pod == POD and "orders." in request.path else None
    )
    run(sandbox, "--timeout=2m", pod=POD).expect(4)
    assert not is_open(sandbox, POD)
    assert "could lack documents" in run(sandbox, "run", "--start-alone", "--timeout=2m").err
    run(sandbox, "--timeout=2m", pod=POD).expect(0)
    assert is_open(sandbox, POD)


@pytest.mark.parametrize("do_peers_exist", [False, True])
def test_with_ordered_pods_only_those_that_exist_are_awaited(make_sandbox, do_peers_exist):
    sandbox = start_in_order(behind(make_sandbox))
    stop_pods(sandbox, SECOND, POD)
    with not_created(sandbox, *(() if do_peers_exist else (SECOND, POD))):
        start_like_the_chart(sandbox, FIRST)
        ended = run(sandbox, QUICK, pod=FIRST).expect(4 if do_peers_exist else 0)
    assert ("is open without couchdb-1, couchdb-2" in ended.err) is not do_peers_exist


def test_the_log_of_a_plain_restart_speaks_of_no_refill(make_sandbox):
    sandbox = behind(make_sandbox)
    sandbox.pause_replication(POD)
    start_like_the_chart(sandbox, POD)
    log = run(sandbox, "--timeout=30s", pod=POD).expect(4).err
    assert "Started replicating" in log
    assert "refill" not in log.lower()


def test_an_open_node_stays_open_when_it_loses_its_peers(make_sandbox):
    sandbox = behind(make_sandbox)
    stop_pods(sandbox, SECOND)
    run(sandbox, QUICK, pod=FIRST).expect(0)
    assert is_open(sandbox, FIRST)


def test_the_timeout_opens_no_pod_of_a_first_installation(make_sandbox):
    sandbox = new_nodes(make_sandbox, 3)
    stop_pods(sandbox, SECOND, POD)
    run(sandbox, QUICK, pod=FIRST).expect(4, "to join the cluster")
    assert not is_open(sandbox, FIRST)


def test_restored_pods_stay_closed_until_adopt_has_finished(newest_or_real):
    sandbox = form_cluster(newest_or_real(3))
    put(sandbox, FIRST, "/orders")
    put(sandbox, FIRST, "/orders/d0?w=3", {})
    sandbox.rename(namespace="restored")
    for pod in sandbox.pods:
        start_like_the_chart(sandbox, pod)
    run(sandbox, QUICK, pod=FIRST).expect(4, "Run `couchdiscover adopt`")
    assert not is_open(sandbox, FIRST)
    run(sandbox, "adopt").expect(0)
    for pod in sandbox.pods:
        assert is_open(sandbox, pod)
        run(sandbox, pod=pod).expect(0)
        assert ask(sandbox, pod, "/orders")["doc_count"] == 1


def test_the_first_restored_pod_opens_if_the_others_exist_only_afterwards(make_sandbox):
    sandbox = behind(make_sandbox)
    sandbox.rename(namespace="restored")
    start_in_order(sandbox)
    with not_created(sandbox, SECOND, POD):
        start_like_the_chart(sandbox, FIRST)
        run(sandbox, QUICK, pod=FIRST).expect(0)


# --- without the Kubernetes API ---


def run_without_api(sandbox, monkeypatch, *words, is_silent=False):
    def answer(pod, _request):
        if pod == API and is_silent:
            sandbox.network.sleep(3600)
        return Response(503, b"{}") if pod == API else None

    port = resolve_node_names(sandbox, monkeypatch, POD)
    intercept(sandbox, answer)
    login = {"COUCHDB_USER": "admin", "COUCHDB_PASSWORD": sandbox.deployment.password}
    return run(sandbox, *words, pod=POD, COUCHDISCOVER_PORT=str(port), **login)


@pytest.mark.parametrize("is_silent", [False, True], ids=["errors", "dropped packets"])
def test_a_verified_member_catches_up_without_the_api(make_sandbox, monkeypatch, is_silent):
    sandbox = behind(make_sandbox)
    start_like_the_chart(sandbox, POD)
    ended = run_without_api(sandbox, monkeypatch, QUICK, is_silent=is_silent).expect(0)
    assert ended.json["not_checked"] == []
    assert len(ended.json["warnings"]) == 1
    assert_has_everything(sandbox)
    assert of_copies(sandbox, "orders", "_security") == [ANN_ONLY] * 3


def test_a_member_needs_the_same_proof_without_the_api(make_sandbox, monkeypatch):
    sandbox = as_sole_survivor(make_sandbox)
    run_without_api(sandbox, monkeypatch, QUICK).expect(4, "--start-alone")
    assert not is_open(sandbox, POD)


def test_a_new_volume_waits_for_the_api(make_sandbox, monkeypatch):
    sandbox = behind(make_sandbox)
    start_like_the_chart(sandbox, POD, empty=True)
    run_without_api(sandbox, monkeypatch, QUICK).expect(4, "Kubernetes API")
    assert not is_open(sandbox, POD)


def test_a_job_needs_the_api(make_sandbox):
    sandbox = behind(make_sandbox)
    intercept(sandbox, fail_requests(API, path="/", status=503))
    run(sandbox, QUICK).expect(4, "Kubernetes API")


def test_only_a_verified_volume_does_without_the_api(make_sandbox, monkeypatch):
    sandbox = behind(make_sandbox)
    start_like_the_chart(sandbox, POD)
    sandbox.ask(POD, "DELETE", f"/_node/_local/_dbs/{VOLUME_MARKER}")
    run_without_api(sandbox, monkeypatch, QUICK).expect(4, "Kubernetes API")
    assert not is_open(sandbox, POD)


@pytest.mark.slow
@pytest.mark.in_ci
@pytest.mark.parametrize(("nodes", "copies"), [(3, 3), (3, 2), (5, 3)])
def test_closed_nodes_that_each_lack_a_write_all_open(make_sandbox, nodes, copies):
    sandbox = form_cluster(make_sandbox(nodes))
    written = all_behind(sandbox, copies)

    def note_missing_writes(pod, request):
        if request.path.endswith("/maintenance_mode") and request.body == b'"false"':
            missing.extend(lacking(sandbox, written, pod))

    missing = []
    intercept(sandbox, note_missing_writes)
    for ended in run_together(sandbox, sandbox.pods):
        ended.expect(0)
    assert missing == []
    assert all(is_open(sandbox, pod) for pod in sandbox.pods)


@pytest.mark.slow
@pytest.mark.in_ci
def test_a_run_that_is_killed_while_its_node_is_ajar_does_no_harm(make_sandbox, monkeypatch):
    monkeypatch.setattr(stalls, "STALL_SECONDS", 3.0)

    def prepare():
        sandbox = form_cluster(make_sandbox(3))
        written[:] = all_behind(sandbox, 3)
        return sandbox

    written = []
    for writes, sandbox in killed_at_each_write(prepare, POD):
        assert not (is_open(sandbox, POD) and lacking(sandbox, written, POD)), writes
        run(sandbox, pod=POD).expect(0)
        assert is_open(sandbox, POD), writes
        assert lacking(sandbox, written, POD) == [], writes


@pytest.mark.slow
@pytest.mark.in_ci
def test_empty_copies_do_not_stand_in_for_those_of_a_closed_peer(make_sandbox):
    sandbox = form_cluster(make_sandbox(2))
    put(sandbox, FIRST, "/single?q=2&n=1")  # a range that is lost for good
    put(sandbox, FIRST, "/orders?q=1")
    write(sandbox, "orders", [1])
    sandbox.network.skip(10)
    form_cluster(sandbox)
    start_like_the_chart(sandbox, FIRST)
    start_like_the_chart(sandbox, SECOND, empty=True)
    assert "to nolb" not in run(sandbox, "--timeout=40s", pod=SECOND).expect(4).err
    for ended in run_together(sandbox, sandbox.pods):
        ended.expect(0)
    assert "d1" in file_on(sandbox, SECOND, "orders").docs

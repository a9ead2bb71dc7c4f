"""A silent peer, as on a dead Kubernetes node, must not keep a pod from becoming Ready if a peer
that refuses connections would not.

What could go wrong: a request that waits for the peer blocks a necessary step, or a request whose
response `run` did not wait for is taken as proof that a copy has caught up.
"""

import itertools
import signal

import pytest

from couchdiscover.commands.run.repair.apply import pushes
from couchdiscover_sandbox.couchdb.network import DROP_FROZEN
from couchdiscover_sandbox.http import Response
from couchdiscover_sandbox.real import RealNode
from tests.support.running.runs import form_cluster, run
from tests.support.setups.documents import paths_by_pod
from tests.support.setups.nodes import ask, intercept, put
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


PEER, POD, SOURCE = "couchdb-0", "couchdb-1", "couchdb-2"
NAMES = ("app", "orders", "zones")
MANY_NAMES = [f"app{number:02}" for number in range(30)]
MODE = "/_node/_local/_config/couchdb/maintenance_mode"


def refusing(sandbox):
    sandbox.stop(PEER, kill=True)


def silent_but_still_connected(sandbox):
    sandbox.node(PEER).freeze()


def silent(sandbox):
    sandbox.node(PEER).freeze()
    sandbox.network.skip(DROP_FROZEN + 1)


each_outage = pytest.mark.parametrize("outage", [silent, refusing, silent_but_still_connected])


def with_databases(make, names=NAMES):
    sandbox = form_cluster(make(3))
    for name in names:
        put(sandbox, SOURCE, f"/{name}?q=2")
        put(sandbox, SOURCE, f"/{name}/first", {})
    return sandbox


def write_to_each_range(sandbox, names=NAMES):
    for name, number in itertools.product(names, range(6)):
        put(sandbox, SOURCE, f"/{name}/missed{number}", {})


def lose_pushes(sandbox, names=NAMES):
    """Makes the pod miss writes that CouchDB will not replicate by itself."""
    put(sandbox, POD, MODE, "true")
    with pytest.MonkeyPatch.context() as patch:
        sandbox.network.skip(10)
        patch.setattr(sandbox.network.replication, "written", lambda *_: None)
        write_to_each_range(sandbox, names)
    ask(sandbox, POD, MODE, "DELETE")


def databases_behind(sandbox, paths):
    def counts(pod, name):
        return [ask(sandbox, pod, path)["doc_count"] for path in paths[name]]

    return [name for name in paths if counts(POD, name) != counts(SOURCE, name)]


def shard_paths(sandbox):
    """Call this before the outage, because it sends requests to the peer."""
    return {name: {path for _, path in paths_by_pod(sandbox, name)} for name in NAMES}


def note_sync_requests(sandbox):
    """Returns a list that collects the database of each ``_sync_shards`` from now on."""
    requested = list[str]()

    def note(_pod, request):
        if request.path.endswith("/_sync_shards"):
            requested.append(request.path.split("/")[1])

    intercept(sandbox, note)
    return requested


@pytest.mark.in_ci
@each_outage
def test_a_refill_ends_while_clients_write(make_sandbox, outage):
    sandbox, numbers = with_databases(make_sandbox, ["orders"]), itertools.count()
    sandbox.network.pace = 1.0  # replication must be slow enough for the database to look busy
    sandbox.network.skip(60)
    outage(sandbox)
    sandbox.lose_volume(POD)

    def write_before_each_read(_pod, request):
        if "orders." in request.path:
            sandbox.ask(SOURCE, "PUT", f"/orders/new{next(numbers)}", {})

    intercept(sandbox, write_before_each_read)
    ended = run(sandbox, pod=POD).expect(0)
    assert f"open_node {POD}" in ended.steps
    assert ask(sandbox, POD, "/_up")["status"] == "ok"


@pytest.mark.in_ci
@each_outage
def test_lost_pushes_are_repeated_for_every_database(make_sandbox, outage):
    sandbox = with_databases(make_sandbox)
    paths = shard_paths(sandbox)
    outage(sandbox)
    lose_pushes(sandbox)
    assert databases_behind(sandbox, paths) == [*NAMES]
    requested = note_sync_requests(sandbox)
    run(sandbox, pod=POD).expect(0)
    assert requested[: len(NAMES)] == [*NAMES], "one database has held up the others"
    assert databases_behind(sandbox, paths) == []


@pytest.fixture
def many_behind(make_sandbox, monkeypatch):
    """A cluster in which requesting all replications beside a silent peer takes two minutes."""
    monkeypatch.setattr(pushes, "SECONDS_PER_RANGE", 2.0)  # instead of twenty times the databases
    sandbox = with_databases(make_sandbox, MANY_NAMES)
    silent(sandbox)
    lose_pushes(sandbox, MANY_NAMES)
    return sandbox


def test_requests_for_many_databases_extend_the_timeout(many_behind):
    requested = note_sync_requests(many_behind)
    run(many_behind, "--timeout=60s", pod=POD).expect(0)
    assert {*requested} == {*MANY_NAMES}


def test_a_pod_that_does_not_wait_for_copies_stops_at_the_timeout(many_behind):
    requested = note_sync_requests(many_behind)
    ended = run(many_behind, "--timeout=100s", "--no-wait-for-copies", pod=POD)
    ended.expect(0, "after the timeout")
    assert 0 < len(requested) < len(MANY_NAMES)


@pytest.mark.in_ci
def test_abandoned_requests_without_an_effect_do_not_make_the_pod_ready(make_sandbox):
    sandbox = with_databases(make_sandbox)
    silent(sandbox)
    lose_pushes(sandbox)
    sandbox.pause_replication(POD)
    assert "sync_shards" in run(sandbox, "--timeout=60s", pod=POD).expect(4).step_kinds


def test_an_error_of_sync_shards_is_still_reported(make_sandbox):
    sandbox = with_databases(make_sandbox)
    lose_pushes(sandbox)

    def fail(_pod, request):
        is_sync = request.path.endswith("/_sync_shards")
        return Response(500, {"error": "unknown_error", "reason": "badarg"}) if is_sync else None

    intercept(sandbox, fail)
    run(sandbox, "--timeout=10s", pod=POD).expect(4, "badarg")


def test_couchdb_completes_abandoned_requests_beside_a_frozen_peer(real_sandbox):
    sandbox = with_databases(real_sandbox)
    paths, peer = shard_paths(sandbox), sandbox.nodes[PEER]
    assert isinstance(peer, RealNode)
    for pod in (POD, SOURCE):  # so that CouchDB does not replicate by itself after a write
        put(sandbox, pod, "/_node/_local/_config/mem3/sync_frequency", "3600000")

    def has_dropped_peer(pod):
        return peer.name not in ask(sandbox, pod, "/_membership")["all_nodes"]

    peer.send_signal(signal.SIGSTOP)
    try:
        wait_until(lambda: all(map(has_dropped_peer, (POD, SOURCE))), seconds=2 * DROP_FROZEN)
        put(sandbox, POD, MODE, "true")
        write_to_each_range(sandbox)
        ask(sandbox, POD, MODE, "DELETE")
        assert databases_behind(sandbox, paths) == [*NAMES]
        run(sandbox, "--timeout=60s", pod=POD).expect(0)
        assert databases_behind(sandbox, paths) == []
    finally:
        peer.send_signal(signal.SIGCONT)


def test_answered_requests_for_many_databases_extend_the_timeout(make_sandbox):
    sandbox = with_databases(make_sandbox, MANY_NAMES)
    lose_pushes(sandbox, MANY_NAMES)

    def slow_down(_pod, request):
        if request.path.endswith("/_sync_shards"):
            sandbox.network.sleep(4)  # instead of a hundred times the databases

    intercept(sandbox, slow_down)
    ended = run(sandbox, "--timeout=60s", pod=POD).expect(0)
    assert "timeout" not in ended.json["message"]
    assert ended.step_kinds == ["sync_shards"]

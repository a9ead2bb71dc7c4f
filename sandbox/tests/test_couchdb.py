"""Guards the simulated CouchDB's concurrency and delays, which recordings do not show.

If the simulator ignored simultaneous joins, partitions, frozen members or replication delays, other
tests would pass with code that fails on real nodes.
"""

from functools import partial
from urllib.parse import quote

import pytest

from couchdiscover_sandbox.couchdb import Network, Node
from couchdiscover_sandbox.couchdb.network import DROP_FROZEN, SETUP_TIME
from couchdiscover_sandbox.couchdb.volume import File
from tests.support.setups.direct_calls import (
    INI,
    Clock,
    are_connected,
    call,
    call_concurrently,
    form_cluster,
    join,
    make_nodes,
    read_setting,
)

# -- time


def test_a_simulation_leaves_the_clock_as_simulated_as_it_was():
    running, simulated = Network(), Clock()
    for network in (running, simulated):
        with network.simulated():
            network.sleep(5)
    assert running.moment is None
    assert simulated.moment == Clock().moment + 5


# -- members


def test_one_node_cannot_add_several_members_at_once():
    first, *rest = make_nodes(Network(pace=0), 4)
    paths = [f"/_node/_local/_nodes/{node.name}" for node in rest]
    calls = [partial(call, first, "PUT", path, {}) for path in paths]
    assert sorted(answer.status for answer in call_concurrently(first.network, *calls)) == [
        201,
        500,
        500,
    ]
    assert len(first.members) == 2


def test_several_nodes_can_join_at_once():
    nodes = make_nodes(Network(pace=0), 5)
    path = f"/_node/_local/_nodes/{nodes[0].name}"
    calls = [partial(call, node, "PUT", path, {}) for node in nodes[1:]]
    assert {answer.status for answer in call_concurrently(nodes[0].network, *calls)} == {201}
    assert are_connected(nodes)


def test_joining_takes_time():
    network = Clock()
    nodes = make_nodes(network, 3)
    join(nodes)
    assert not are_connected(nodes)
    network.wait(0.2)
    assert are_connected(nodes)


def test_a_partition_separates_nodes_until_it_heals():
    network = Network(pace=0)
    first, second = nodes = make_nodes(network, 2)
    network.cut(first.name, second.name)
    join(nodes)
    assert second.members == {first.name, second.name}
    assert first.members == first.connected == {first.name}
    network.heal(first.name, second.name)
    assert are_connected(nodes)


def test_a_frozen_member_is_disconnected_after_a_minute():
    network = Clock()
    first, second = nodes = form_cluster(network, 2)
    second.freeze()
    network.wait(60)
    assert second.name in first.connected
    network.wait(9)
    assert second.name not in first.connected
    second.thaw()
    network.wait(0.2)
    assert are_connected(nodes)


@pytest.mark.parametrize("pace", [0.1, 1.0])
@pytest.mark.parametrize("path", ["/_active_tasks", "/_reshard/jobs", "/_scheduler/jobs"])
def test_requests_to_all_nodes_wait_for_a_frozen_member_at_any_pace(path, pace):
    network = Clock(pace=pace)
    first, second = form_cluster(network, 2)
    second.freeze()
    began = network.now()
    assert call(first, "GET", path).status == 200
    assert network.now() - began == pytest.approx(DROP_FROZEN, abs=1)


@pytest.mark.parametrize("pace", [0.1, 1.0])
def test_sync_shards_waits_for_a_disconnected_silent_member_at_any_pace(pace):
    ranges, targets_per_range = 2, 2
    network = Clock(pace=pace)
    first, _, third = form_cluster(network, 3)
    call(first, "PUT", f"/orders?q={ranges}")
    third.freeze()
    network.wait(DROP_FROZEN + 1)
    began = network.now()
    assert call(first, "POST", "/orders/_sync_shards").status == 202
    assert network.now() - began == pytest.approx(ranges * targets_per_range * SETUP_TIME, abs=1)


def test_seeds_keep_blanks_and_are_restored_at_each_start():
    ini = INI | {"cluster": {"seedlist": "a@x.y, b@x.y,"}}
    node = Node(Clock(), name="couchdb@c-0.c.db.svc", ini=ini)
    assert node.members == {node.name, "a@x.y", " b@x.y"}
    path = "/_node/_local/_nodes/%20b@x.y"
    revision = call(node, "GET", path).body["_rev"]
    assert call(node, "DELETE", f"{path}?rev={revision}").status == 200
    assert " b@x.y" not in node.members
    node.stop()
    node.start()
    assert " b@x.y" in node.members


def test_a_wiped_member_gets_its_data_back_but_not_its_settings():
    network = Clock()
    first, _, wiped = nodes = form_cluster(network, 3)
    call(first, "PUT", "/db")
    call(first, "PUT", "/db/doc", {"a": 1})
    wiped.wipe()
    assert (wiped.state, wiped.members) == ("cluster_enabled", {wiped.name})
    network.wait(1.1)
    assert are_connected(nodes)
    assert wiped.state == "cluster_finished"
    assert call(wiped, "GET", "/db/doc").body["a"] == 1
    assert read_setting(wiped, "admins", "admin") != read_setting(first, "admins", "admin")


# -- connections on demand


@pytest.mark.parametrize(
    ("situation", "status", "least", "most"),
    [
        ("both run", 200, 0.02, 0.06),
        ("stopped", 412, 0.0, 0.06),
        ("another cookie", 412, 0.0, 0.06),
        ("packets dropped", 412, 7.0, 7.1),
        ("frozen", 412, 7.0, 7.1),
    ],
)
def test_a_request_for_another_node_connects_to_it(situation, status, least, most):
    network = Clock()
    first, second, third = form_cluster(network, 3)
    for node in (second, third):
        network.disconnect(first.name, node.name)
    match situation:
        case "stopped":
            second.stop()
        case "another cookie":
            second.cookie = "another"
        case "packets dropped":
            network.cut(first.name, second.name)
        case "frozen":
            second.frozen = True
    start = network.now()
    answer = call(first, "GET", f"/_node/{second.name}/_system")
    assert answer.status == status
    assert least - 0.001 <= network.now() - start <= most
    assert first.connected == ({first.name, second.name} if status == 200 else {first.name})
    if status == 412:
        assert answer.body["error"] == "nodedown"


def test_a_request_for_an_unknown_node_name_gets_404():
    (node,) = make_nodes(Clock(), 1)
    answer = call(node, "GET", "/_node/couchdb@nobody.example/_system")
    assert (answer.status, answer.body["reason"]) == (404, "no such node: couchdb@nobody.example")


# -- copies of shards


def documents(node):
    """Returns the number of documents in a node's files of the database ``db``."""
    return sum(len(f.live) for path, f in node.volume.shards.items() if "/db." in path)


def test_replication_can_be_paused():
    network = Clock()
    first, second = form_cluster(network, 2)
    call(first, "PUT", "/db?q=1")
    second.stop()
    for number in range(20):
        call(first, "PUT", f"/db/{number}", {})
    network.replication.hold(second.name, 5)
    second.start()
    network.wait(10)
    assert documents(second) == 5
    network.replication.release(second.name)
    network.wait(10)
    assert documents(second) == 20


def test_a_purge_reaches_the_other_copies():
    network = Clock()
    first, second = form_cluster(network, 2)
    call(first, "PUT", "/db?q=1")
    revision = call(first, "PUT", "/db/doc", {}).body["rev"]
    network.wait(10)
    second.stop()
    assert call(first, "POST", "/db/_purge", {"doc": [revision]}).status == 201
    assert (documents(first), documents(second)) == (0, 1)
    second.start()
    network.wait(10)
    assert (documents(first), documents(second)) == (0, 0)
    files = [f for path, f in first.volume.shards.items() if "/db." in path]
    assert any(name.startswith("purge-mem3-") for name in files[0].local)


def ask_own_copy(node, path):
    """Reads from the node's only copy of the database ``db``."""
    (file,) = (file for file in node.volume.shards if "/db." in file)
    return call(node, "GET", f"/_node/_local/{quote(file, safe='')}/{path}").body


def test_a_copy_that_has_missed_an_update_rejects_the_next_one():
    network = Clock()
    first, _, outdated = form_cluster(network, 3)
    call(first, "PUT", "/db?q=1")
    original = call(first, "PUT", "/db/doc", {}).body["rev"]
    outdated.stop()
    missed = call(first, "PUT", "/db/doc", {"_rev": original}).body["rev"]
    outdated.start()
    latest = call(first, "PUT", "/db/doc", {"_rev": missed}).body["rev"]
    assert ask_own_copy(outdated, "doc")["_rev"] == original
    network.wait(10)
    assert ask_own_copy(outdated, "doc")["_rev"] == latest


@pytest.mark.parametrize("loses_volume", [False, True])
def test_the_copies_vote_on_security_and_a_new_file_votes_too(*, loses_volume):
    network, wanted = Clock(), {"members": {"names": ["ann"]}}
    nodes = away, second, third = form_cluster(network, 3)
    call(away, "PUT", "/db?q=1")
    default = ask_own_copy(away, "_security")
    away.stop()
    call(second, "PUT", "/db/_security", wanted)
    if loses_volume:
        third.wipe()
    away.start()
    network.wait(10)
    expected = default if loses_volume else wanted
    assert [ask_own_copy(node, "_security") for node in nodes] == [expected] * 3


def test_a_member_that_has_missed_a_deletion_writes_its_own_revision_of_a_shard_map():
    network, path = Clock(), "/_node/_local/_dbs/db"
    first, second = form_cluster(network, 2)
    call(first, "PUT", "/db")
    call(first, "DELETE", "/db")
    network.wait(10)
    second.volume.dbs = File()
    call(first, "PUT", "/db")
    winner = call(first, "GET", f"{path}?conflicts=true").body
    (revision,) = winner.pop("_conflicts")
    assert call(first, "GET", f"{path}?rev={revision}").body == {**winner, "_rev": revision}
    assert (winner["_rev"][0], revision[0]) == ("3", "1")
    call(first, "DELETE", "/db")  # this deletes both revisions
    assert [call(node, "GET", path).status for node in (first, second)] == [404, 404]


@pytest.mark.slow
def test_hundreds_of_nodes_form_a_cluster():
    nodes = form_cluster(Network(pace=0), 300)
    assert are_connected(nodes)
    assert {node.state for node in nodes} == {"cluster_finished"}

"""Guards against a search for outdated shard copies that misses some or reads too many.

The search begins with a sample, and widens if it finds a copy that is behind. In these tests, it
examines the copies of couchdb-2.
"""

import pytest
from msgspec.structs import replace

from couchdiscover.couch.shards import VolumeMarker
from couchdiscover.observe.copies import search as search_module
from couchdiscover.observe.copies.search import Depth, Search
from tests.support.cases import cases
from tests.support.stubs.fake_nodes import DAMAGED, FakeFile, FakeNodes
from tests.support.stubs.observations import RANGE, database, name, names, node, observation

SHOP = database("shop", 0, 1, 2)
FIVE = [database(f"db{number}", 0, 1, 2) for number in range(5)]
DEPTH = Depth.COPIES_BEHIND


@pytest.fixture(autouse=True)
def _small_samples(monkeypatch):
    monkeypatch.setattr(search_module, "SAMPLE", 1)


def three(maps, *, is_ready=True, **changes):
    """Each copy has one document, and no checkpoint. ``changes`` concern the observation."""
    records = (
        node(0, 1, 2, maps=maps),
        node(1, 0, 2, maps=maps),
        node(2, 0, 1, maps=maps),
    )
    ready = frozenset({"couchdb-2"} if is_ready else ())
    nodes = FakeNodes(observation(*records, own_pod=2, known_ready_pods=ready, **changes))
    for ordinal, record in enumerate(records):
        for file in record.files:
            nodes[ordinal].files[file].documents.append("old")
    return nodes


def begin(nodes, **fields):
    search = Search(**fields)
    search.prepare(nodes.readers, DEPTH)
    return search


def read(search, nodes):
    return [*search.read_batches(nodes.readers)]


def write(ordinal, title="shop"):
    return lambda nodes: nodes[ordinal].file(title).documents.append("new")


def fail(ordinal, path):
    return lambda nodes: nodes[ordinal].failures.update({path: DAMAGED})


def nothing(_):
    pass


@cases(
    ("only the checkpoints lag", nothing, nothing, False, False),
    ("a missed write", write(0), nothing, True, True),
    ("a new write is on its way", nothing, write(0), False, False),
    ("the comparison fails", write(0), fail(2, "_revs_diff"), True, False),
)
def test_whether_a_copy_is_behind(before_reading, after_reading, is_behind, is_lagging):
    nodes = three([SHOP])
    search = begin(nodes)
    before_reading(nodes)
    [findings] = read(search, nodes)
    after_reading(nodes)
    assert bool(search.find_behind(nodes.readers, findings)) is is_behind
    assert bool(search.doubted) is is_lagging


def count_purge_on_peer(nodes):
    """couchdb-0 has replicated a purge to couchdb-2, which does not count it."""
    peer, own = nodes[0].file("shop"), nodes[2].file("shop")
    peer.purges = 1
    checkpoint = {"_rev": "0-1", "purge_seq": 1}
    peer.local_documents[f"_local/purge-mem3-{peer.uuid}-{own.uuid}"] = checkpoint


def purge_on_peer(nodes):
    """couchdb-2 has a purged document, although couchdb-0 has replicated the purge to it."""
    count_purge_on_peer(nodes)
    peer, own = nodes[0].file("shop"), nodes[2].file("shop")
    own.documents.append("purged")
    own.push_to(peer)
    peer.documents.remove("purged")


def after_first_reading(action):
    def install(nodes):
        nodes[2].after_request = lambda path: "_local_docs" in path and action(nodes)

    return install


@cases(
    ("the copy has lost a purge", nothing, {"shop"}),
    (
        "the purge has not been replicated yet",
        lambda nodes: nodes[0].file("shop").local_documents.clear(),
        set(),
    ),
    ("the file is missing", lambda nodes: nodes[2].remove("shop"), set()),
    (
        "a client deletes the database",
        after_first_reading(lambda nodes: nodes[2].remove("shop")),
        set(),
    ),
    (
        "the purge was on its way",
        after_first_reading(lambda nodes: setattr(nodes[2].file("shop"), "purges", 1)),
        set(),
    ),
)
def test_whether_a_copy_is_older_than_its_peers_remember(change, older):
    nodes = three([SHOP])
    purge_on_peer(nodes)
    change(nodes)
    assert read(begin(nodes), nodes)[0].older == older


def write_in_flight(nodes):
    peer, own = nodes[0].file("shop"), nodes[2].file("shop")
    own.documents.append("new")
    nodes[0].after_request = lambda path: own.push_to(peer) if "_local_docs" in path else None


@pytest.mark.parametrize(
    "change",
    [
        pytest.param(write(0), id="the copy lacks a write"),
        pytest.param(write(2), id="its peer lacks a write"),
        pytest.param(write_in_flight, id="its peer gets a write after we have read it"),
    ],
)
def test_a_copy_that_counts_fewer_purges_is_not_older_while_clients_write(change):
    """It was filled after CouchDB had forgotten a purge, or its peer has counted one twice."""
    nodes = three([SHOP])
    count_purge_on_peer(nodes)
    change(nodes)
    assert read(begin(nodes), nodes)[0].older == set()


def test_the_counts_of_different_ranges_are_not_compared():
    half = "00000000-7fffffff"
    split = replace(SHOP, by_range={RANGE: (name(0),), half: (name(1),)})
    records = node(0, 1, maps=[split], files=[]), node(1, 0, maps=[split], files=[])
    nodes = FakeNodes(observation(*records, size=2, own_pod=1))
    nodes[0].files[split.file(RANGE)] = FakeFile(["a", "b"], purges=1)
    nodes[1].files[split.file(half)] = FakeFile(["a"])
    assert read(begin(nodes), nodes)[0].older == set()


@cases(
    ("few ranges are read", 2, {}, 2, False),
    ("many are left to a pass, which a sample would slow down", 5, {}, 0, True),
    ("the user wants all copies", 5, {"all_copies": True}, 5, False),
    ("the run does not wait", 5, {"wait_for_copies": False}, 1, False),
    ("the run has no time", 5, {"timeout": 0}, 1, False),
)
def test_how_the_search_goes_on_in_a_starting_pod(databases, changes, ranges_read, awaits_pass):
    nodes = three(FIVE[:databases], is_ready=False, **changes)
    search = begin(nodes)
    read(search, nodes)
    assert len(search.files_read) == ranges_read
    assert bool(search.left_to_couchdb(nodes.readers)) is awaits_pass


@cases(
    ("no volume marker", None, names(0), True),
    ("its own volume marker", 0, names(0), False),
    ("the volume marker of another node", 1, names(0), True),
    ("this run has added the node", None, names(), False),
)
def test_which_volumes_are_new(marker_of, prior, is_searched):
    marker = None if marker_of is None else VolumeMarker(name(marker_of), "0", {})
    search = Search()
    nodes = FakeNodes(observation(node(0, 1, volume_marker=marker), prior_members=prior))
    search.prepare(nodes.readers, Depth.NEW_VOLUMES)
    assert bool(search.nodes) is is_searched

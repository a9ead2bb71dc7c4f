"""Guards against a search for outdated shard copies that misses some or reads too many.

The search begins with a sample, and widens if it finds a copy that is behind. In these tests, it
examines the copies of couchdb-2.
"""

import math
from collections.abc import Callable, Iterable
from typing import Any

import pytest
from msgspec.structs import replace

from couchdiscover.cluster.nodes import Config
from couchdiscover.couch.answers import CatchUpRecord
from couchdiscover.couch.file_sets import FileSet
from couchdiscover.couch.shards import ShardMap, Transfer, VolumeMarker
from couchdiscover.observe.copies import search as search_module
from couchdiscover.observe.copies.search import Depth, Findings, Search, SearchScope
from tests.support.stubs.fake_nodes import DAMAGED, FakeFile, FakeNodes
from tests.support.stubs.observations import RANGE, SAME, database, name, names, node, observation

SHOP = database("shop", 0, 1, 2)
FIVE = [database(f"db{number}", 0, 1, 2) for number in range(5)]
DEPTH = Depth.COPIES_BEHIND
Change = Callable[[FakeNodes], object]


@pytest.fixture(autouse=True)
def _small_samples(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(search_module, "SAMPLE", 1)


def three(maps: Iterable[ShardMap], *, ready_count: int = 2, **changes: Any) -> FakeNodes:
    """Each copy has one document, and no checkpoint. ``changes`` concern couchdb-0."""
    records = (
        node(0, 1, 2, maps=maps, **changes),
        node(1, 0, 2, maps=maps),
        node(2, 0, 1, maps=maps),
    )
    nodes = FakeNodes(observation(*records, own_pod=2, ready_count=ready_count))
    for ordinal, record in enumerate(records):
        for file in record.files:
            nodes[ordinal].files[file].documents.append("old")
    return nodes


def begin(nodes: FakeNodes, **fields: Any) -> Search:
    search = Search(**fields)
    search.prepare(nodes.readers, DEPTH)
    return search


def read(search: Search, nodes: FakeNodes) -> list[Findings]:
    return [*search.read_batches(nodes.readers, math.inf)]


def read_and_compare(search: Search, nodes: FakeNodes) -> list[Transfer]:
    return [
        transfer
        for findings in search.read_batches(nodes.readers, math.inf)
        for transfer in search.find_behind(nodes.readers, findings, DEPTH)
    ]


def write(ordinal: int, title: str = "shop") -> Change:
    return lambda nodes: nodes[ordinal].file(title).documents.append("new")


def fail(ordinal: int, path: str) -> Change:
    return lambda nodes: nodes[ordinal].failures.update({path: DAMAGED})


def nothing(_: FakeNodes) -> None:
    pass


@pytest.mark.parametrize(
    ("before_reading", "after_reading", "is_behind", "is_lagging"),
    [
        pytest.param(nothing, nothing, False, False, id="only the checkpoints lag"),
        pytest.param(write(0), nothing, True, True, id="a missed write"),
        pytest.param(nothing, write(0), False, False, id="a new write is on its way"),
        pytest.param(write(0), fail(2, "_revs_diff"), True, False, id="the comparison fails"),
    ],
)
def test_whether_a_copy_is_behind(
    before_reading: Change, after_reading: Change, is_behind: bool, is_lagging: bool
) -> None:
    nodes = three([SHOP])
    search = begin(nodes)
    before_reading(nodes)
    [findings] = read(search, nodes)
    after_reading(nodes)
    assert bool(search.find_behind(nodes.readers, findings, DEPTH)) is is_behind
    assert bool(search.lagging) is is_lagging


def count_purge_on_peer(nodes: FakeNodes) -> None:
    """couchdb-0 has replicated a purge to couchdb-2, which does not count it."""
    peer, own = nodes[0].file("shop"), nodes[2].file("shop")
    peer.purges = 1
    checkpoint = {"_rev": "0-1", "purge_seq": 1}
    peer.local_documents[f"_local/purge-mem3-{peer.uuid}-{own.uuid}"] = checkpoint


def purge_on_peer(nodes: FakeNodes) -> None:
    """couchdb-2 has a purged document, although couchdb-0 has replicated the purge to it."""
    count_purge_on_peer(nodes)
    peer, own = nodes[0].file("shop"), nodes[2].file("shop")
    own.documents.append("purged")
    own.push_to(peer)
    peer.documents.remove("purged")


def after_first_reading(action: Change) -> Change:
    def install(nodes: FakeNodes) -> None:
        nodes[2].after_request = lambda path: "_local_docs" in path and action(nodes)

    return install


@pytest.mark.parametrize(
    ("change", "older"),
    [
        pytest.param(nothing, {"shop"}, id="the copy has lost a purge"),
        pytest.param(
            lambda nodes: nodes[0].file("shop").local_documents.clear(),
            set(),
            id="the purge has not been replicated yet",
        ),
        pytest.param(lambda nodes: nodes[2].remove("shop"), set(), id="the file is missing"),
        pytest.param(
            after_first_reading(lambda nodes: nodes[2].remove("shop")),
            set(),
            id="a client deletes the database",
        ),
        pytest.param(
            after_first_reading(lambda nodes: setattr(nodes[2].file("shop"), "purges", 1)),
            set(),
            id="the purge was on its way",
        ),
    ],
)
def test_whether_a_copy_is_older_than_its_peers_remember(change: Change, older: set[str]) -> None:
    nodes = three([SHOP])
    purge_on_peer(nodes)
    change(nodes)
    assert read(begin(nodes), nodes)[0].older == older


def write_in_flight(nodes: FakeNodes) -> None:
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
def test_a_copy_that_counts_fewer_purges_is_not_older_while_clients_write(change: Change) -> None:
    """It was filled after CouchDB had forgotten a purge, or its peer has counted one twice."""
    nodes = three([SHOP])
    count_purge_on_peer(nodes)
    change(nodes)
    assert read(begin(nodes), nodes)[0].older == set()


def test_the_counts_of_different_ranges_are_not_compared() -> None:
    half = "00000000-7fffffff"
    split = replace(SHOP, by_range={RANGE: (name(0),), half: (name(1),)})
    records = node(0, 1, maps=[split], files=[]), node(1, 0, maps=[split], files=[])
    nodes = FakeNodes(observation(*records, size=2, own_pod=1))
    nodes[0].files[split.file(RANGE)] = FakeFile(["a", "b"], purges=1)
    nodes[1].files[split.file(half)] = FakeFile(["a"])
    assert read(begin(nodes), nodes)[0].older == set()


@pytest.mark.parametrize(
    ("change", "is_compared"),
    [
        pytest.param(nothing, False, id="the checkpoints prove everything"),
        pytest.param(write(0, "db1"), True, id="a source has a later change"),
        pytest.param(fail(0, "db1"), True, id="a source is unread"),
        pytest.param(fail(2, "db1"), True, id="the copy is unread"),
        pytest.param(lambda nodes: nodes[2].remove("db1"), True, id="the copy has no file"),
        pytest.param(lambda nodes: nodes[0].remove("db1"), False, id="a source has no file"),
        pytest.param(
            lambda nodes: nodes[0].file("db1").documents.clear(), False, id="a source is empty"
        ),
    ],
)
def test_which_copies_beyond_the_sample_are_compared(change: Change, is_compared: bool) -> None:
    nodes = three(FIVE[:2])
    for source in (0, 1):
        nodes[source].file("db1").push_to(nodes[2].file("db1"))
    change(nodes)
    search = begin(nodes, lagging={name(2)})
    search.files_read.add(FIVE[0].file(RANGE))  # the sample
    [findings] = read(search, nodes)
    assert bool(findings.files) is is_compared


def test_the_search_begins_again_if_another_source_answers() -> None:
    nodes = three([SHOP])
    everyone = nodes.readers
    without_first = replace(everyone.observation, nodes=everyone.observation.nodes[1:])
    nodes.readers = replace(everyone, observation=without_first)
    search = begin(nodes)
    read(search, nodes)
    search.prepare(nodes.readers, DEPTH)
    assert not search.has_more(nodes.readers)
    search.prepare(everyone, DEPTH)
    assert search.has_more(everyone)


@pytest.mark.parametrize(
    ("changes", "scope"),
    [
        pytest.param({}, SearchScope.INITIAL_SYNC, id="CouchDB synchronizes the node"),
        pytest.param(
            {"catch_up_record": CatchUpRecord(asks_for_pushes=True)},
            SearchScope.EVERYTHING,
            id="another run asks for pushes",
        ),
        pytest.param(
            {"config": Config(SAME, maintenance="true")},
            SearchScope.EVERYTHING,
            id="writes skip a node",
        ),
        pytest.param({"ready_count": 0}, SearchScope.EVERYTHING, id="clients wait for the pod"),
    ],
)
def test_how_the_search_goes_on_if_the_node_lags(
    changes: dict[str, Any], scope: SearchScope
) -> None:
    assert begin(three(FIVE, **changes), lagging={name(2)}).scope is scope


def in_all_databases(make_change: Callable[[int, str], Change], ordinal: int) -> Change:
    return lambda nodes: [make_change(ordinal, shard_map.database)(nodes) for shard_map in FIVE]


def remove(ordinal: int, title: str) -> Change:
    return lambda nodes: nodes[ordinal].remove(title)


def write_where_comparisons_fail(nodes: FakeNodes) -> None:
    in_all_databases(write, 0)(nodes)
    fail(2, "_revs_diff")(nodes)


@pytest.mark.parametrize(
    ("change", "scope"),
    [
        pytest.param(nothing, SearchScope.SECOND_SAMPLE, id="all copies are equal"),
        pytest.param(in_all_databases(write, 0), SearchScope.EVERYTHING, id="a copy is behind"),
        pytest.param(in_all_databases(remove, 2), SearchScope.EVERYTHING, id="a copy is empty"),
        pytest.param(in_all_databases(fail, 2), SearchScope.EVERYTHING, id="a copy is unread"),
        pytest.param(write_where_comparisons_fail, SearchScope.EVERYTHING, id="a comparison fails"),
    ],
)
def test_the_second_sample_must_find_nothing(change: Change, scope: SearchScope) -> None:
    nodes = three(FIVE)
    search = begin(nodes, lagging={name(2)})
    search.scope = SearchScope.SECOND_SAMPLE
    change(nodes)
    search.find_behind(nodes.readers, next(search.read_batches(nodes.readers, math.inf)), DEPTH)
    assert search.scope is scope


@pytest.mark.parametrize(
    ("databases_read", "backlog", "scope"),
    [
        pytest.param(0, 0, SearchScope.INITIAL_SYNC, id="the first sample is not read yet"),
        pytest.param(1, 5, SearchScope.EVERYTHING, id="CouchDB has stalled"),
        pytest.param(5, 0, SearchScope.EVERYTHING, id="all copies were read anyway"),
    ],
)
def test_the_scope_after_half_of_the_timeout(
    databases_read: int, backlog: int, scope: SearchScope
) -> None:
    nodes = three(FIVE)
    nodes[0].backlog = backlog
    search = begin(nodes, lagging={name(2)})
    search.files_read = FileSet(shard_map.file(RANGE) for shard_map in FIVE[:databases_read])
    search.poll_couchdb(nodes.readers)
    nodes.sleep(nodes.readers.observation.policy.timeout / 2)
    search.poll_couchdb(nodes.readers)
    assert search.scope is scope


def test_the_search_does_not_await_the_push_of_a_range_with_two_copies() -> None:
    """``run`` requests that push itself, so it proves nothing about CouchDB's synchronization."""
    pair = database("pair", 0, 2)
    nodes = three([*FIVE, pair])
    write(0, "pair")(nodes)
    search = begin(nodes)
    behind = read_and_compare(search, nodes)
    assert [transfer.file.database for transfer in behind] == ["pair"]
    search.poll_couchdb(nodes.readers)
    assert any(path.endswith("/_system") for path in nodes[0].paths), "it awaits only the queue"


def test_a_pod_reads_only_a_sample_of_its_own_copies_if_none_is_behind() -> None:
    nodes = three(FIVE)
    search = begin(nodes)
    [findings] = read(search, nodes)
    assert (len(findings.files), findings.older, findings.empty) == (1, set(), set())
    routes = {(source.node, target.node) for source, target in findings.source_seqs}
    assert routes == {(name(0), name(2)), (name(1), name(2))}
    search.poll_couchdb(nodes.readers)
    assert search.scope is SearchScope.SAMPLE


@pytest.mark.parametrize(
    ("depth", "changes", "is_limited"),
    [
        pytest.param(DEPTH, {"ready_count": 1}, False, id="another pod serves clients"),
        pytest.param(DEPTH, {}, True, id="clients wait for this pod"),
        pytest.param(DEPTH, {"own_pod": None}, False, id="no pod waits for the run"),
        pytest.param(DEPTH, {"all_copies": True}, False, id="the user wants all copies"),
        pytest.param(Depth.SAMPLE_AND_OLD_FILES, {}, False, id="only a sample is read"),
        pytest.param(DEPTH, {"own_pod": None, "timeout": 0}, True, id="the run has no time"),
        pytest.param(
            DEPTH, {"own_pod": None, "wait_for_copies": False}, True, id="the run does not wait"
        ),
    ],
)
def test_whether_the_search_has_a_time_limit(
    depth: Depth, changes: dict[str, Any], is_limited: bool
) -> None:
    nodes = FakeNodes(observation(node(0, 1), node(1, 0), size=2, **{"own_pod": 1, **changes}))
    assert math.isfinite(Search().prepare(nodes.readers, depth)) is is_limited


@pytest.mark.parametrize(
    ("marker_of", "prior", "is_searched"),
    [
        pytest.param(None, names(0), True, id="no volume marker"),
        pytest.param(0, names(0), False, id="its own volume marker"),
        pytest.param(1, names(0), True, id="the volume marker of another node"),
        pytest.param(None, names(), False, id="this run has added the node"),
    ],
)
def test_which_volumes_are_new(
    marker_of: int | None, prior: frozenset[str], is_searched: bool
) -> None:
    marker = None if marker_of is None else VolumeMarker(name(marker_of), "0", {})
    search = Search()
    nodes = FakeNodes(observation(node(0, 1, volume_marker=marker), prior_members=prior))
    search.prepare(nodes.readers, Depth.NEW_VOLUMES)
    assert bool(search.nodes) is is_searched

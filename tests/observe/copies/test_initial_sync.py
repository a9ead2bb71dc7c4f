"""Guards against concluding too early that CouchDB has synchronized a node that has returned.

We infer the end from the pushes (internal replications) that have happened, but only some pushes
prove it. In these tests, couchdb-0 is the source and couchdb-1 the target.
"""

from collections.abc import Callable

import pytest
from msgspec.structs import replace

from couchdiscover.cluster.observation import Memory
from couchdiscover.couch.file_sets import FileSet
from couchdiscover.couch.shards import Copy, ShardFile, Transfer
from couchdiscover.observe.copies.comparison import read_copy
from couchdiscover.observe.copies.initial_sync import PUSH_DELAY, InitialSync
from tests.support.stubs.fake_nodes import DAMAGED, FakeNodes
from tests.support.stubs.observations import RANGE, database, name, node, observation

MAPS = {title: database(title, 0, 1) for title in ("early", "late")}
TARGETS = [name(1)]
Change = Callable[[FakeNodes], object]


@pytest.fixture
def nodes() -> FakeNodes:
    """couchdb-1 has missed a document in each database. couchdb-2 shares no file with it."""
    maps = MAPS.values()
    nodes = FakeNodes(
        observation(node(0, 1, 2, maps=maps), node(1, 0, 2, maps=maps), node(2, 0, 1, maps=maps))
    )
    for title in MAPS:
        nodes[0].file(title).documents.append("missed")
    nodes.time = PUSH_DELAY
    return nodes


def push_of(title: str) -> Transfer:
    return Transfer.of(MAPS[title].file(RANGE), name(0), name(1))


def expect(sync: InitialSync, nodes: FakeNodes, *pushes: Transfer) -> InitialSync:
    readings = nodes.readers.ask_copies([copy for push in pushes for copy in push], read_copy)
    sync.expect(nodes.readers, dict.fromkeys(pushes, 1), readings.values)
    return sync


def push_late(nodes: FakeNodes) -> None:
    nodes[0].file("late").push_to(nodes[1].file("late"))


def ask_for_the_push(nodes: FakeNodes) -> None:
    asked = replace(nodes.readers.observation, memory=Memory(pushes_requested=frozenset({"late"})))
    nodes.readers = replace(nodes.readers, observation=asked)


@pytest.mark.parametrize(
    ("change", "is_over"),
    [
        pytest.param(lambda _: None, True, id="the last push proves the earlier ones"),
        pytest.param(
            lambda nodes: nodes[0].failures.update(late=DAMAGED), False, id="the source is unread"
        ),
        pytest.param(
            lambda nodes: nodes[1].failures.update(late=DAMAGED), False, id="the target is unread"
        ),
        pytest.param(lambda nodes: nodes[0].remove("late"), False, id="the database was deleted"),
        pytest.param(
            lambda nodes: nodes[0].file("late").documents.append("new"),
            False,
            id="a write could have caused the push",
        ),
        pytest.param(ask_for_the_push, False, id="the run has asked for the push"),
        pytest.param(lambda nodes: setattr(nodes[0], "backlog", 5), False, id="a push still runs"),
        pytest.param(
            lambda nodes: setattr(nodes[2], "backlog", 5), True, id="an unrelated node is busy"
        ),
    ],
)
def test_what_the_last_push_proves(nodes: FakeNodes, change: Change, is_over: bool) -> None:
    sync = expect(InitialSync(0), nodes, push_of("early"), push_of("late"))
    push_late(nodes)
    change(nodes)
    assert sync.poll(nodes.readers, TARGETS) is is_over


def test_a_push_right_after_the_return_proves_nothing(nodes: FakeNodes) -> None:
    sync = expect(InitialSync(nodes.time), nodes, push_of("early"), push_of("late"))
    push_late(nodes)
    assert not sync.poll(nodes.readers, TARGETS)


def test_one_range_of_a_database_proves_the_other() -> None:
    ranges = ["00000000-7fffffff", "80000000-ffffffff"]
    shop = replace(database("shop"), by_range=dict.fromkeys(ranges, (name(0), name(1))))
    files = [*map(shop.file, ranges)]
    pair = (node(own, 1 - own, maps=[shop], files=files) for own in (0, 1))
    nodes = FakeNodes(observation(*pair, size=2))
    for file in files:
        nodes[0].files[file].documents.append("missed")
    pushes = (Transfer.of(file, name(0), name(1)) for file in files)
    sync = expect(InitialSync(-PUSH_DELAY), nodes, *pushes)
    nodes[0].files[files[0]].push_to(nodes[1].files[files[0]])
    assert sync.poll(nodes.readers, TARGETS)


def test_no_push_is_expected_if_the_target_has_the_last_change(nodes: FakeNodes) -> None:
    nodes[1].file("late").documents.append("missed")
    assert expect(InitialSync(0), nodes, push_of("late")).poll(nodes.readers, TARGETS)


def test_no_push_is_expected_between_different_ranges(nodes: FakeNodes) -> None:
    source, whole = push_of("late")
    half = Copy(whole.node, ShardFile("late", "00000000-7fffffff", whole.file.suffix))
    assert expect(InitialSync(0), nodes, Transfer(source, half)).poll(nodes.readers, TARGETS)


def test_no_push_is_expected_for_a_database_that_couchdb_has_passed(nodes: FakeNodes) -> None:
    sync = expect(InitialSync(0), nodes, push_of("late"))
    push_late(nodes)
    sync.poll(nodes.readers, TARGETS)
    assert expect(sync, nodes, push_of("early")).poll(nodes.readers, TARGETS)


@pytest.mark.parametrize(
    ("backlogs", "is_over", "has_stalled"),
    [
        pytest.param([9, 5], False, False, id="a queue that shrinks is progress"),
        pytest.param([9, 9], False, True, id="a queue that stays is a stall"),
        pytest.param([9, 0], True, False, id="the queue is empty"),
        pytest.param([0, 9], True, True, id="clients fill the queue again"),
    ],
)
def test_the_queue_of_a_source(
    nodes: FakeNodes, backlogs: list[int], is_over: bool, has_stalled: bool
) -> None:
    sync = InitialSync(0)
    for backlog in backlogs:
        nodes[0].backlog = backlog
        nodes.sleep(nodes.readers.observation.policy.timeout / 2)
        result = sync.poll(nodes.readers, TARGETS)
    assert (result, sync.has_stalled(nodes.readers)) == (is_over, has_stalled)


def test_a_source_with_an_empty_queue_is_not_asked_again(nodes: FakeNodes) -> None:
    sync = InitialSync(0)
    assert all(sync.poll(nodes.readers, TARGETS) for _ in range(3))
    assert nodes[0].paths == ["/_node/_local/_system"]


def test_an_early_push_is_progress_but_not_the_end(nodes: FakeNodes) -> None:
    sync = expect(InitialSync(0), nodes, push_of("early"), push_of("late"))
    nodes.sleep(nodes.readers.observation.policy.timeout)
    sync.poll(nodes.readers, TARGETS)
    assert not sync.has_stalled(nodes.readers), "the time before the first poll does not count"
    nodes.sleep(nodes.readers.observation.policy.timeout)
    nodes[0].file("early").push_to(nodes[1].file("early"))
    assert not sync.poll(nodes.readers, TARGETS)
    assert not sync.has_stalled(nodes.readers)


@pytest.mark.parametrize(
    ("expected", "uncovered"), [("early", ["late", "early"]), ("late", ["late"])]
)
def test_files_from_the_last_expected_push_on_must_be_read(
    nodes: FakeNodes, expected: str, uncovered: list[str]
) -> None:
    sync = expect(InitialSync(0), nodes, push_of(expected))
    unread = FileSet(shard_map.file(RANGE) for shard_map in MAPS.values())
    assert [
        file.database for file in sync.uncovered_files(nodes.readers, TARGETS, unread)
    ] == uncovered

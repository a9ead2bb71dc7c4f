"""Guards against confusing a damaged shard file with a missing or a healthy one.

For example, a damaged file can still report its document counts.
"""

import pytest

from couchdiscover.couch.failures import BrokenAnswer, NoAnswer
from couchdiscover.couch.shards import Transfer
from couchdiscover.observe.copies.outages import GRACE_SECONDS
from couchdiscover.observe.copies.unreadable_files import BROKE_OFF, UnreadableFiles
from tests.support.cases import cases
from tests.support.stubs.fake_nodes import DAMAGED, REFUSED, FakeNodes
from tests.support.stubs.observations import RANGE, database, name, node, observation

SHOP = database("shop", 0, 1)
PUSH = Transfer.of(SHOP.file(RANGE), name(0), name(1))
REASON = "badmatch: file_corruption"


@pytest.fixture
def nodes():
    return FakeNodes(observation(node(0, 1, maps=[SHOP]), node(1, 0, maps=[SHOP]), size=2))


@cases(
    ("an error could pass", DAMAGED, GRACE_SECONDS - 1, None),
    ("the error lasts", DAMAGED, GRACE_SECONDS, REASON),
    ("the answers break off", BrokenAnswer("broke off"), GRACE_SECONDS, BROKE_OFF),
    ("silence proves nothing", NoAnswer("timed out"), GRACE_SECONDS, None),
    ("a refused login proves nothing", REFUSED, GRACE_SECONDS, None),
)
def test_only_a_lasting_error_makes_a_file_unreadable(nodes, failure, seconds, reason):
    nodes[0].failures["shop"] = failure
    files = UnreadableFiles()
    for now in (0, seconds):
        files.now = now
        files.probe(nodes.readers, [PUSH.source], {})
    assert [*files.failing] == [PUSH.source]
    assert files.unreadable.get(PUSH.source) == reason


@pytest.mark.parametrize("ordinal", [0, 1], ids=["source", "target"])
def test_a_damaged_file_that_tells_its_counts_fails_until_it_is_repaired(nodes, ordinal):
    nodes[ordinal].failures["_changes"] = DAMAGED
    files = UnreadableFiles(grace=0)
    files.probe(nodes.readers, [], {PUSH: 0})
    files.probe(nodes.readers, [], {})
    assert files.unreadable == {PUSH[ordinal]: REASON}
    nodes[ordinal].failures.clear()
    files.probe(nodes.readers, [], {})
    assert not files.failing


def test_a_missing_file_is_not_damaged(nodes):
    nodes[1].remove("shop")
    files = UnreadableFiles(grace=0)
    files.probe(nodes.readers, [], {PUSH: 0})
    assert not files.failing

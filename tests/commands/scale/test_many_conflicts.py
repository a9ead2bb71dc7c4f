"""A document with many conflicts must not stop ``scale``.

Each revision that couchdiscover copies itself costs a request, so such a document could make a move
or the rescue of a late write too slow to finish.
"""

import pytest

from couchdiscover.commands.move.apply import late_writes
from couchdiscover.couch import reader
from couchdiscover_sandbox.couchdb.documents import Document
from tests.support.running.runs import run
from tests.support.setups.nodes import intercept
from tests.support.setups.scaling import with_data

pytestmark = [pytest.mark.slow, pytest.mark.in_ci]

CONFLICTS, SINGLE_READS, SECONDS_PER_READ = 150, 5, 2
SCALE_DOWN = "scale", "--replicas=3", "--timeout=2m"
"""Its timeout is too short to read all conflicts in one go."""


@pytest.fixture
def sandbox(make_sandbox, monkeypatch):
    """A cluster of four nodes, on which reading a single revision is slow."""
    for module in (reader, late_writes):
        monkeypatch.setattr(module, "SINGLE_READS", SINGLE_READS)
    cluster = with_data(make_sandbox, 4)

    def delay(_pod, request):
        if "orders." in request.path and "rev" in request.query:
            cluster.network.skip(SECONDS_PER_READ)

    intercept(cluster, delay)
    return cluster


def find_moving_document(sandbox):
    """Returns the path of a file on the last pod, and the id of one of its documents."""
    files = sandbox.node("couchdb-3").volume.shards.items()
    return next((path, min(file.docs)) for path, file in files if "/orders." in path and file.docs)


def add_conflicts(file, name, numbers):
    for number in numbers:
        file.merge(Document.of(name, f"1-{number:032x}", {}))


def count_leaves(sandbox, path, name):
    return [len(sandbox.node(pod).volume.shards[path].docs[name].leaves) for pod in sandbox.pods]


def test_a_document_with_many_conflicts_is_moved(sandbox):
    path, name = find_moving_document(sandbox)
    for pod in sandbox.pods:
        if file := sandbox.node(pod).volume.shards.get(path):
            add_conflicts(file, name, range(CONFLICTS))
    run(sandbox, *SCALE_DOWN).expect(0)
    assert count_leaves(sandbox, path, name) == [1 + CONFLICTS] * 3


def test_many_conflicts_that_only_the_drained_node_has_received_are_saved(sandbox):
    path, name = find_moving_document(sandbox)
    run(sandbox, "drain", "--replicas=3").expect(0)
    add_conflicts(sandbox.node("couchdb-3").volume.shards[path], name, range(CONFLICTS))
    run(sandbox, *SCALE_DOWN).expect(0)
    assert count_leaves(sandbox, path, name) == [1 + CONFLICTS] * 3


def test_a_late_write_to_a_document_with_many_conflicts_is_saved(sandbox):
    path, name = find_moving_document(sandbox)
    run(sandbox, "drain", "--replicas=3").expect(0)
    for pod in sandbox.pods:
        add_conflicts(sandbox.node(pod).volume.shards[path], name, range(CONFLICTS))
    late = range(CONFLICTS, CONFLICTS + 1)
    add_conflicts(sandbox.node("couchdb-3").volume.shards[path], name, late)
    run(sandbox, *SCALE_DOWN).expect(0)
    assert count_leaves(sandbox, path, name) == [2 + CONFLICTS] * 3

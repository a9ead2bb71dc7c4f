"""A node whose lost volume was refilled stays in maintenance mode until its views are built.

What could go wrong: a view returns too few rows, a broken index keeps the pod from becoming Ready,
or a sound index is reported as broken.
"""

import pytest

from couchdiscover.observe.copies.index_wait import INDEXER_DELAY
from couchdiscover_sandbox.http import Response, Wire
from tests.support.running.runs import run
from tests.support.setups.nodes import intercept, put
from tests.support.setups.orders import FIRST, POD, SECOND, file_on, with_local_documents

pytestmark = [pytest.mark.slow, pytest.mark.in_ci]


VIEW = {"views": {"all": {"map": "function (doc) { emit(doc._id) }"}}}


def lose_indexed_volume(make, build):
    """``build`` returns for a second the number of the running build, and its changes so far."""
    sandbox = with_local_documents(make)
    put(sandbox, FIRST, "/orders/_design/app", VIEW)
    file_on(sandbox, FIRST).put_local("purge-mrview-1", {"ddoc_id": "_design/app", "purge_seq": 0})
    path = next(path for path in sandbox.node(FIRST).volume.shards if "/orders." in path)
    sandbox.lose_volume(SECOND)
    began = sandbox.network.now()

    def answer(_pod, request):
        if request.path != "/_active_tasks" or not (
            now := build(int(sandbox.network.now() - began))
        ):
            return None
        task = {"type": "indexer", "node": sandbox.node(SECOND).name, "database": path}
        counts = {"pid": str(now[0]), "changes_done": now[1], "total_changes": 5000}
        return Response(200, [{**task, **counts, "design_document": "_design/app"}])

    intercept(sandbox, answer)
    return sandbox


def test_a_build_is_progress_also_after_a_pause_of_the_indexer(make_sandbox):
    sandbox = lose_indexed_volume(make_sandbox, lambda at: (1, at) if 55 < at < 150 else None)
    began = sandbox.network.now()
    ended = run(sandbox, "--timeout=20s", pod=SECOND).expect(0)
    assert sandbox.network.now() - began > 150
    assert ended.json["warnings"] == []
    paths = [request.path for request in ended.requests]
    mode_end = max(at for at, path in enumerate(paths) if path.endswith("/maintenance_mode"))
    assert "/_active_tasks" not in paths[mode_end:]


def test_a_broken_index_keeps_no_pod_out(make_sandbox):
    """The build fails and starts over every 8 s."""
    sandbox = lose_indexed_volume(make_sandbox, lambda at: divmod(at, 8))
    ended = run(sandbox, "--timeout=20s", pod=SECOND).expect(0)
    assert f"does not finish indexes on {SECOND}: orders." in str(ended.json["warnings"])


def test_unknown_builds_keep_the_node_out_also_for_a_job(make_sandbox):
    sandbox = lose_indexed_volume(make_sandbox, lambda _: None)
    intercept(sandbox, lambda _, request: Wire(reset=True) if "_active" in request.path else None)
    for pod in (SECOND, None):
        run(sandbox, f"--timeout={INDEXER_DELAY + 5}s", pod=pod).expect(4, "indexes")
    assert sandbox.node(SECOND).maintenance == "true"


def test_a_refill_without_views_asks_for_none(make_sandbox):
    sandbox = with_local_documents(make_sandbox)
    sandbox.lose_volume(POD)
    paths = {request.path for request in run(sandbox, pod=POD).expect(0).requests}
    assert paths.isdisjoint(["/_active_tasks", "/orders/_all_docs"])

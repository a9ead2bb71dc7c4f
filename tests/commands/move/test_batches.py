"""Moves run in batches whose waits overlap, which saves time.

These tests guard against an overlap that shortens a wait for old requests or for an index build,
against unnecessary restarts, and against a log that stays silent during a long move.
"""

from collections import Counter
from itertools import pairwise

import pytest

from couchdiscover.commands.move import observe
from couchdiscover.commands.move.phases import REQUEST_SECONDS
from couchdiscover.observe.copies import index_wait
from couchdiscover.observe.copies.index_wait import BUILD_START_SECONDS, INDEXER_DELAY
from couchdiscover.output.log import LOGGER
from couchdiscover_sandbox.http import Response
from tests.support.running.runs import form_cluster, run
from tests.support.setups.nodes import ask, count_documents, intercept, put, send_request

pytestmark = pytest.mark.slow

NAMES = [f"db{number}" for number in range(4)]
DRAIN = ("drain", "--replicas=3")


@pytest.fixture(autouse=True)
def _small_batches(monkeypatch):
    for module in ("progress", "observe", "apply.copies"):
        monkeypatch.setattr(f"couchdiscover.commands.move.{module}.DATABASES", 2)


def indexed(make, nodes=4):
    """A cluster with databases that each have an index."""
    sandbox = form_cluster(make(nodes))
    for name in NAMES:
        put(sandbox, "couchdb-0", f"/{name}?q=2")
        put(sandbox, "couchdb-0", f"/{name}/_design/app", {"views": {"all": {"map": "..."}}})
        for number in range(8):  # a copy without documents needs no index
            put(sandbox, "couchdb-0", f"/{name}/d{number}", {})
    return sandbox


class Timeline:
    """When each database was filled, named and finished, on the simulated clock."""

    def __init__(self, sandbox):
        self.now = sandbox.network.now
        self.filled, self.named, self.finished = (dict[str, float]() for _ in range(3))
        self.restarts = Counter[str]()
        intercept(sandbox, self.note)

    def waits_for_indexes(self, request):
        return request.path == "/_active_tasks" and len(self.filled) == len(NAMES)

    def note(self, pod, request):
        self.restarts[pod] += request.path.endswith("/_restart")
        if request.path.endswith("/_dbs/_bulk_docs"):
            for document in request.json()["docs"]:
                times = self.named if "couchdiscover" in document else self.finished
                times[document["_id"]] = self.now()
        elif request.method == "PUT" and request.target.count("/") == 3:
            self.filled |= {name: self.now() for name in NAMES if f"/{name}." in request.path}


def test_the_waits_overlap_and_stay_as_long(make_sandbox):
    timeline = Timeline(sandbox := indexed(make_sandbox))
    assert run(sandbox, *DRAIN).code == 0
    for name in NAMES:
        assert timeline.named[name] - timeline.filled[name] >= INDEXER_DELAY
        assert timeline.finished[name] - max(timeline.named.values()) >= REQUEST_SECONDS
    assert timeline.now() - max(timeline.finished.values()) >= REQUEST_SECONDS
    assert max(timeline.filled.values()) < min(timeline.named[name] for name in NAMES)
    assert +timeline.restarts == {"couchdb-3": 1}


def test_a_long_build_in_the_last_batch_delays_the_first(make_sandbox, monkeypatch):
    """If it takes the only channel, it can have kept CouchDB from indexing the first batch."""
    monkeypatch.setattr(index_wait, "BIG_CHANNELS", 1)
    timeline = Timeline(sandbox := indexed(make_sandbox))
    task, ends_at = dict[str, object](), 0.0

    def build(pod, request):
        nonlocal ends_at
        timeline.note(pod, request)
        if len(timeline.filled) == len(NAMES) and not task:
            file = request.path.removeprefix("/_node/_local/")
            task.update(type="indexer", node=sandbox.nodes[pod].name, database=file, updated_on=9)
            ends_at = timeline.now() + 30
        if request.path == "/_active_tasks" and timeline.now() < ends_at:
            return Response(200, [task])
        return None

    intercept(sandbox, build)
    assert run(sandbox, *DRAIN).code == 0
    assert min(timeline.named[name] for name in NAMES) - INDEXER_DELAY >= ends_at - 1 > 0  # a poll


def opened(request, design="_design/app"):
    """Answers that CouchDB has opened the views of a design document for each file."""
    if "purge-mrview" not in request.target:
        return None
    return Response(200, {"rows": [{"key": "_local/purge-mrview-1", "doc": {"ddoc_id": design}}]})


@pytest.mark.parametrize(
    "case", ["built", "another design document", "pushed", "search index", "too many"]
)
def test_a_copy_that_was_written_at_once_waits_only_for_its_build(make_sandbox, monkeypatch, case):
    timeline = Timeline(sandbox := indexed(make_sandbox))
    design = "_design/other" if case == "another design document" else "_design/app"
    if case == "pushed":
        monkeypatch.setattr(observe, "TINY_FILE_DOCUMENTS", -1)
    if case == "too many":
        monkeypatch.setattr(index_wait, "SMALL_CHANNELS", 0)
    for name in NAMES if case == "search index" else ():
        put(sandbox, "couchdb-0", f"/{name}/_design/text", {"indexes": {"all": {"index": "..."}}})
    intercept(sandbox, lambda pod, request: timeline.note(pod, request) or opened(request, design))
    began = timeline.now()
    assert run(sandbox, *DRAIN).code == 0
    waited = max(timeline.named.values()) - began
    assert waited >= BUILD_START_SECONDS
    assert (waited < INDEXER_DELAY) is (case == "built")


@pytest.mark.parametrize("case", ["complete", "began earlier", "failed"])
def test_a_pushed_copy_waits_for_a_build_that_began_after_its_fill(make_sandbox, monkeypatch, case):
    """An earlier build covers only a part, and CouchDB begins the next one up to a minute later."""
    monkeypatch.setattr(observe, "TINY_FILE_DOCUMENTS", -1)
    timeline = Timeline(sandbox := indexed(make_sandbox))
    began = timeline.now()
    first, last = began + (0 if case == "began earlier" else 30), began + 45
    build = {"type": "indexer", "design_document": "_design/app", "updated_on": 9}
    build |= {"total_changes": 90_000, "changes_done": 9000 if case == "failed" else 80_000}
    files = ask(sandbox, "couchdb-3", "/_node/_local/_all_dbs")
    tasks = [build | {"node": n.name, "database": f} for n in sandbox.nodes.values() for f in files]

    def answer(pod, request):
        timeline.note(pod, request)
        is_building = request.path == "/_active_tasks" and first <= timeline.now() < last
        return Response(200, tasks) if is_building else None

    intercept(sandbox, answer)
    assert run(sandbox, *DRAIN).code == 0
    waited = max(timeline.named.values()) - last
    assert min(timeline.named[name] for name in NAMES) - last >= 0
    assert (waited < INDEXER_DELAY) is (case == "complete")


def test_large_copies_get_their_checkpoints_during_the_wait_for_requests(make_sandbox, monkeypatch):
    monkeypatch.setattr("couchdiscover.commands.move.apply.pushes.REVISIONS_PAGE", 2)
    timeline, synced = Timeline(sandbox := indexed(make_sandbox)), set[str]()

    def note(pod, request):
        timeline.note(pod, request)
        name = request.path.split("/")[1]
        if request.path.endswith("/_sync_shards") and name in timeline.named:
            synced.update([name] if timeline.now() < timeline.named[name] + 10 else [])

    intercept(sandbox, note)
    run(sandbox, *DRAIN).expect(0)
    assert synced == {*NAMES}


def test_a_copy_gets_the_writes_of_its_wait_before_it_is_named(make_sandbox):
    timeline = Timeline(sandbox := indexed(make_sandbox))
    late = [f"late{number}" for number in range(8)]
    written, counts_at_edits = list[str](), list[list[int]]()

    def write_and_look(pod, request):
        timeline.note(pod, request)
        if timeline.waits_for_indexes(request) and not written:
            written.extend(late)
            for name in late:
                put(sandbox, "couchdb-0", f"/db0/{name}", {})
        if request.path.endswith("/_dbs/_bulk_docs") and b'"db0"' in request.body:
            for counts in count_documents(sandbox, "db0").values():
                counts_at_edits.append([*counts.values()])

    intercept(sandbox, write_and_look)
    run(sandbox, *DRAIN).expect(0)
    assert written == late
    # A range without a copy on the drained pod keeps its three files.
    assert max(map(len, counts_at_edits)) == 4
    assert [counts for counts in counts_at_edits if len(set(counts)) > 1] == []


def test_databases_that_are_deleted_meanwhile_cause_no_second_restart(make_sandbox):
    timeline = Timeline(sandbox := indexed(make_sandbox))
    deleted = list[str]()

    def delete(pod, request):
        timeline.note(pod, request)
        if timeline.waits_for_indexes(request) and not deleted:
            deleted.append([*timeline.filled][-1])
            ask(sandbox, "couchdb-0", f"/{deleted[0]}", "DELETE")

    intercept(sandbox, delete)
    run(sandbox, *DRAIN).expect(0)
    assert +timeline.restarts == {"couchdb-3": 1}
    assert send_request(sandbox, "couchdb-1", f"/{deleted[0]}").status_code == 404


def test_each_of_several_emptied_nodes_is_restarted_once(make_sandbox):
    timeline = Timeline(sandbox := indexed(make_sandbox, nodes=5))
    assert run(sandbox, *DRAIN).code == 0
    assert +timeline.restarts == {"couchdb-3": 1, "couchdb-4": 1}


def test_the_log_says_every_30_seconds_what_is_left(make_sandbox, monkeypatch):
    sandbox, times = indexed(make_sandbox), list[float]()
    log = LOGGER.info

    def note(text, extra=None):
        if text.startswith("Moving "):
            times.append(sandbox.network.now())
        log(text, extra=extra)

    def slow_down(_, request):
        if "/shards/" in request.path:
            sandbox.network.sleep(1.0)

    monkeypatch.setattr(LOGGER, "info", note)
    intercept(sandbox, slow_down)
    assert run(sandbox, *DRAIN).code == 0
    assert max(later - first for first, later in pairwise([*times, sandbox.network.now()])) <= 30


def test_the_last_verification_may_take_longer_than_the_timeout(make_sandbox):
    timeline = Timeline(sandbox := indexed(make_sandbox))

    def slow_down(pod, request):
        timeline.note(pod, request)
        if timeline.finished.keys() >= {*NAMES} and "/shards/" in request.path:
            sandbox.network.sleep(3.0)

    intercept(sandbox, slow_down)
    run(sandbox, *DRAIN, "--timeout=40s").expect(0)

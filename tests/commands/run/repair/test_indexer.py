"""A refill lets CouchDB's indexer rest, tells it to build, and gives it the user's settings back.

What could go wrong: a node opens with an indexer that builds nothing, a user's own limits are lost,
other pods report our values as a difference, or a node opens before an index has had its turn.
"""

from functools import partial
from itertools import count
from urllib.parse import quote

import pytest

from couchdiscover.observe.copies.index_wait import INDEXER_DELAY
from tests.support.checks.guard import Guard
from tests.support.running.runs import form_cluster, run, start
from tests.support.running.scheduler import Load, Scheduler
from tests.support.setups.documents import write
from tests.support.setups.indexes import count_missing_rows, numbered_view
from tests.support.setups.large_database import MANGO_INDEX, document, store
from tests.support.setups.nodes import ask, put, stop_pods
from tests.support.setups.orders import FIRST, POD, SECOND
from tests.support.waiting import repeating, wait_until

pytestmark = [pytest.mark.slow, pytest.mark.in_ci]


OWN_LIMITS = {"batch_channels": "4", "incremental_channels": "7"}
TEN_ROWS = {"map": "function (doc) { for (var i = 0; i < 10; i++) emit(i) }", "reduce": "_count"}


class Indexer:
    """Plays the indexer of a pod that has lost its copies of ``orders``, which have two views.

    Like CouchDB's, it makes a pass only if it has channels, and notices new ones only if woken.
    """

    def __init__(self, make, limits):
        self.sandbox = sandbox = form_cluster(make(3))
        self.limits = limits
        put(sandbox, FIRST, "/orders?q=2")
        write(sandbox, "orders", range(20))
        for name in ("app", "other", "third", "fourth"):  # so that no range stores them all
            put(sandbox, FIRST, f"/orders/_design/{name}", {"views": {name: {"map": ""}}})
        sandbox.network.skip(60)
        self._open_indexes(FIRST)
        sandbox.pause_replication(POD)
        sandbox.lose_volume(POD)
        for pod in sandbox.pods:
            for key, value in limits.items():
                sandbox.node(pod).config.set("ken", key, value, persist=False)
        self.guard = Guard(sandbox, self._answer)

    def _open_indexes(self, pod):
        for path, file in self.sandbox.node(pod).volume.shards.items():
            for name in ("app", "other", "third", "fourth") if "/orders." in path else ():
                body = {"ddoc_id": f"_design/{name}", "purge_seq": 0}
                file.put_local(f"purge-mrview-{name}", body)

    @property
    def settings(self):
        return self.sandbox.node(POD).config.sections.get("ken", {})

    @property
    def channels(self):
        values = {"batch_channels": "20", "incremental_channels": "80", **self.settings}
        return sum(map(int, values.values()))

    def _answer(self, pod, request, proceed):
        answer = proceed()
        if (
            (pod, request.method) == (POD, "DELETE")
            and "wake" in request.path
            and self.channels > 0
        ):
            self._open_indexes(POD)
        return answer

    def fill(self):
        """Lets CouchDB replicate the documents."""
        self.sandbox.resume_replication(POD)

    def rest(self):
        """Lets a run begin the refill, and time out."""
        run(self.sandbox, "--timeout=3s", pod=POD).expect(4)
        assert self.channels <= 0

    def check_is_usual(self):
        assert self.sandbox.node(POD).maintenance != "true"
        assert (self.settings, self.guard.harmful) == (self.limits, [])


@pytest.mark.parametrize("limits", [{}, OWN_LIMITS], ids=["default limits", "own limits"])
def test_the_indexer_rests_until_the_documents_are_there(make_sandbox, limits):
    indexer = Indexer(make_sandbox, limits)
    indexer.rest()
    assert "[ken]" not in str(run(indexer.sandbox, "check").json)
    indexer.fill()
    began = indexer.sandbox.network.now()
    ended = run(indexer.sandbox, pod=POD).expect(0)
    assert indexer.sandbox.network.now() - began < INDEXER_DELAY / 2
    assert ended.json["warnings"] == []
    indexer.check_is_usual()


def test_an_indexer_without_batch_channels_is_left_alone(make_sandbox):
    indexer = Indexer(make_sandbox, {"batch_channels": "0"})
    run(indexer.sandbox, "--timeout=3s", pod=POD).expect(4)
    assert indexer.settings == indexer.limits


def test_a_job_restores_the_indexer_of_a_node_that_the_user_has_opened(make_sandbox):
    indexer = Indexer(make_sandbox, OWN_LIMITS)
    indexer.rest()
    put(indexer.sandbox, POD, "/_node/_local/_config/couchdb/maintenance_mode", "false")
    run(indexer.sandbox, "--timeout=3s")
    assert indexer.settings == OWN_LIMITS


def test_a_limit_that_the_user_sets_during_the_refill_stays(make_sandbox):
    indexer = Indexer(make_sandbox, {})
    indexer.rest()
    put(indexer.sandbox, POD, "/_node/_local/_config/ken/incremental_channels", "9")
    indexer.fill()
    run(indexer.sandbox, pod=POD).expect(0)
    assert indexer.settings == {"incremental_channels": "9"}


@pytest.mark.parametrize("reason", ["--no-wait-for-copies", "no majority"])
def test_a_skipped_wait_restores_the_indexer(make_sandbox, reason):
    indexer = Indexer(make_sandbox, OWN_LIMITS)
    indexer.rest()
    indexer.fill()
    indexer.sandbox.network.skip(60)
    if reason == "no majority":
        stop_pods(indexer.sandbox, SECOND)
    run(indexer.sandbox, *[reason] * reason.startswith("--"), pod=POD).expect(0)
    indexer.check_is_usual()


def test_the_users_limits_return_after_a_kill_at_any_write(make_sandbox):
    for writes in count(1):
        indexer = Indexer(make_sandbox, OWN_LIMITS if writes % 2 else {})
        indexer.sandbox.network.later(3, indexer.fill)
        with Scheduler(indexer.sandbox) as scheduler:
            killed = scheduler.start(pod=POD, writes=writes)
        assert indexer.sandbox.node(POD).maintenance == "true" or indexer.settings == indexer.limits
        run(indexer.sandbox, pod=POD).expect(0)
        indexer.check_is_usual()
        if killed.result is not None and killed.result.code == 0:
            break


@pytest.mark.parametrize(
    ("other", "delay"), [(POD, 0.0), (None, 0.0), (POD, 0.02), (None, 0.1), (POD, 2.0), (None, 3.1)]
)
def test_two_runs_at_once_restore_the_indexer(make_sandbox, other, delay):
    indexer = Indexer(make_sandbox, OWN_LIMITS)
    indexer.sandbox.network.later(3, indexer.fill)
    with Scheduler(indexer.sandbox, Load.BUSY) as scheduler:
        first = scheduler.start(pod=POD)
        scheduler.sleep(delay)
        for process in (first, scheduler.start(pod=other)):
            scheduler.wait(process).expect(0)
    indexer.check_is_usual()


def test_a_rest_that_arrives_after_the_node_has_opened_is_undone(make_sandbox):
    indexer = Indexer(make_sandbox, {})
    sandbox = indexer.sandbox

    def open_first(_pod, request, proceed):
        if "/ken/" in request.path and request.method == "PUT":
            sandbox.node(POD).config.set("couchdb", "maintenance_mode", "false", persist=False)
        elif request.path.endswith("/_all_dbs"):  # the step is over
            assert indexer.settings == {}
        return proceed()

    indexer.guard.hook = open_first
    run(sandbox, "--timeout=3s", pod=POD)
    assert indexer.settings == {}
    assert sandbox.node(POD).config.get("couchdiscover", "incremental_channels")


def test_a_refill_of_real_nodes_misses_no_row(real_sandbox):
    """A client writes, the user has own limits, and two design documents share an index."""
    sandbox = form_cluster(real_sandbox(3, ini={"ken": OWN_LIMITS}))
    documents, designs = 2000, [*map(numbered_view, range(6)), MANGO_INDEX]
    twin = numbered_view(0) | {"_id": "_design/twin"}
    on_request = numbered_view(7) | {"autoupdate": False}
    views_on_request = numbered_view(8) | {"autoupdate": {"views": False}}
    for name, size in (("app", documents), ("sparse", 1)):  # some ranges of `sparse` are empty
        put(sandbox, FIRST, f"/{name}?q=4")
        store(partial(ask, sandbox), FIRST, name, map(document, range(size)))
        store(partial(ask, sandbox), FIRST, name, [*designs, twin, on_request, views_on_request])
        ask(sandbox, FIRST, f"/{name}/_design/v0/_view/v?limit=0")

    def counts():
        """Returns the rows that clients get through each pod, if they do not wait for an index."""
        paths = [f"/large/_design/slow/_view/all?{q}" for q in ("update=false", "stale=ok")]
        answers = (ask(sandbox, pod, path) for pod in sandbox.pods for path in paths * 5)
        return {sum(row["value"] for row in answer["rows"]) for answer in answers}

    put(sandbox, FIRST, "/large")
    ask(sandbox, FIRST, "/large/_bulk_docs?w=3", "POST", {"docs": [{}] * 4000})
    put(sandbox, FIRST, "/large/_design/slow?w=3", {"views": {"all": TEN_ROWS}})
    wait_until(lambda: not ask(sandbox, FIRST, "/_active_tasks") and counts() == {40_000}, 300)

    sandbox.stop(POD)
    running = start(sandbox, pod=POD)
    sandbox.replace(POD, data=False)
    wait_until(lambda: "maintenance_mode" in ask(sandbox, POD, "/_node/_local/_config/couchdb"))
    with repeating({partial(ask, sandbox, FIRST, "/app", "POST", {"n": 0}): 1.0}):
        ended = running.wait(600).expect(0)
    assert counts() == {40_000}
    assert count_missing_rows(sandbox, POD, ["app"], documents) == 0
    assert count_missing_rows(sandbox, POD, ["sparse"], 1) == 0
    assert "resume_indexer" in [step["step"] for step in ended.json["steps"]]
    assert ended.json["warnings"] == []
    assert ask(sandbox, POD, "/_node/_local/_config/ken") == OWN_LIMITS


def test_a_copy_that_the_indexer_has_dropped_is_built_anyway(real_sandbox):
    """A small copy can be filled before the indexer has started. We imitate that by ken.ignore."""
    sandbox = form_cluster(real_sandbox(3))
    put(sandbox, FIRST, "/small?q=4")
    store(partial(ask, sandbox), FIRST, "small", map(document, range(20)))
    store(partial(ask, sandbox), FIRST, "small", [numbered_view(0), MANGO_INDEX])
    files = [path for path in ask(sandbox, POD, "/_node/_local/_all_dbs") if "/small." in path]
    changes = ask(sandbox, FIRST, "/small/_changes?style=all_docs")["results"]
    ignored = [f"/_node/_local/_config/ken.ignore/{quote(path, safe='')}" for path in files]
    ini = sandbox.nodes[POD].folder / "default.d" / "ignore.ini"
    ini.parent.mkdir(exist_ok=True)
    ini.write_text("[ken.ignore]\n" + "".join(f"{path} = true\n" for path in files))
    sandbox.replace(POD, data=False)

    def is_filled():
        present = set(ask(sandbox, POD, "/_node/_local/_all_dbs")) & set(files)
        infos = [ask(sandbox, POD, f"/_node/_local/{quote(path, safe='')}") for path in present]
        return sum(info["doc_count"] for info in infos) == len(changes)

    wait_until(is_filled, 120)
    for path in ignored:
        put(sandbox, POD, path, "false")

    assert run(sandbox, pod=POD).expect(0).json["warnings"] == []
    assert count_missing_rows(sandbox, POD, ["small"], 20) == 0
    after = ask(sandbox, FIRST, "/small/_changes?style=all_docs")["results"]
    assert {c["id"]: c["changes"] for c in after} == {c["id"]: c["changes"] for c in changes}
    run(sandbox, "check", "--all-copies", "--wait").expect(0)

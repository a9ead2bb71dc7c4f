"""Guards against a restarted pod becoming Ready before CouchDB has synchronized its copies.

The pod waits for CouchDB's own synchronization instead of reading all copies. It could mistake an
out-of-order push (internal replication) for the end, overlook a large push that is still running,
or wait for a synchronization that never comes. The check that all tests share fails if the last
line calls a copy synchronized although it lacks a document.
"""

from collections.abc import Callable, Sequence

import pytest

from couchdiscover.couch.reader import CATCH_UP_RECORD
from couchdiscover.observe.copies import search
from tests.support.running.processes import Result
from tests.support.running.runs import form_cluster, run, start
from tests.support.setups.documents import write
from tests.support.setups.nodes import Make, intercept, put
from tests.support.setups.orders import FIRST, POD, file_on
from tests.support.setups.refills import clone_databases, find_behind, miss_documents, writing_to
from tests.support.setups.sandbox import Sandbox

NAMES = [f"db{number:02}" for number in range(60)]
LAST = NAMES[-1]
FOLLOWED = "that CouchDB has synchronized by itself"


@pytest.fixture(autouse=True)
def small_samples(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(search, "SAMPLE", 6)
    monkeypatch.setattr(search, "RANGES_AT_ONCE", 2)


def with_databases(make: Make, nodes: int = 3, names: Sequence[str] = NAMES) -> Sandbox:
    """CouchDB's synchronization needs 15 s for all ``NAMES``."""
    sandbox = form_cluster(make(nodes, pace=1.0))
    for name in names:
        sandbox.ask(FIRST, "PUT", f"/{name}?q=1")
    sandbox.network.skip(60)
    sandbox.network.replication.sync_rate = 4
    return sandbox


def stop_with_record(sandbox: Sandbox) -> None:
    """With a record of an earlier run, the test does not depend on what the sample finds."""
    put(sandbox, POD, f"/_node/_local/_dbs/{CATCH_UP_RECORD}", {"databases": ["_users"]})
    sandbox.stop(POD)


def miss_writes(sandbox: Sandbox, names: Sequence[str]) -> Sandbox:
    stop_with_record(sandbox)
    for name in names:
        write(sandbox, name, [0])
    sandbox.network.skip(10)
    return sandbox


def come_back(sandbox: Sandbox, *words: str, pod: str | None = POD) -> Result:
    sandbox.start(POD)
    return run(sandbox, *words, pod=pod).expect(0)


def act_after(sandbox: Sandbox, seconds: float, action: Callable[[], object]) -> None:
    due_at = sandbox.network.now() + seconds

    def act(*_: object) -> None:
        if sandbox.network.now() >= due_at:
            sandbox.intercept = None
            action()

    intercept(sandbox, act)


def test_a_pod_that_returns_waits_until_it_has_caught_up(
    make_sandbox: Make, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(search, "SAMPLE", 2)  # so that the samples leave some databases unread
    names = NAMES[:16]
    sandbox = miss_writes(with_databases(make_sandbox, names=names), names)
    sandbox.network.replication.sync_rate = 1.5  # a push in the first seconds proves nothing
    ended = come_back(sandbox).expect(0, FOLLOWED)
    assert "sync_shards" not in ended.step_kinds
    assert [name for name in names if "d0" not in file_on(sandbox, POD, name).docs] == []


@pytest.mark.slow
@pytest.mark.parametrize(("nodes", "pod"), [(3, POD), (3, None), (5, POD)])
def test_nothing_is_pushed(make_sandbox: Make, nodes: int, pod: str | None) -> None:
    ended = come_back(miss_writes(with_databases(make_sandbox, nodes), NAMES), pod=pod)
    ended.expect(0, FOLLOWED)
    assert "sync_shards" not in ended.step_kinds


@pytest.mark.slow
@pytest.mark.parametrize("cause", ["write before", "write at the start", "write later", "run"])
@pytest.mark.in_ci
def test_a_push_out_of_turn_proves_nothing(make_sandbox: Make, cause: str) -> None:
    sandbox = miss_writes(with_databases(make_sandbox), ["db50", LAST])
    sandbox.network.replication.sync_rate = 2

    def push_as_another_run() -> None:
        record = {"databases": [LAST], "asks_for_pushes": True}
        sandbox.ask(POD, "PUT", f"/_node/_local/_dbs/{CATCH_UP_RECORD}", record)
        sandbox.ask(FIRST, "POST", f"/{LAST}/_sync_shards")

    if cause == "write before":
        write(sandbox, LAST, [1])
    elif cause == "run":
        act_after(sandbox, 10, push_as_another_run)
    else:
        act_after(sandbox, 5 if cause == "write later" else 0, lambda: write(sandbox, LAST, [1]))
    come_back(sandbox)
    assert "d0" in file_on(sandbox, POD, "db50").docs


@pytest.mark.slow
def test_a_slow_synchronization_is_not_a_stall(make_sandbox: Make) -> None:
    """CouchDB needs 25 s for the equal databases, whose pushes leave no trace."""
    sandbox = miss_writes(with_databases(make_sandbox), NAMES[50:])
    sandbox.network.replication.sync_rate = 2
    assert "sync_shards" not in come_back(sandbox).expect(0, FOLLOWED).step_kinds


@pytest.mark.slow
def test_a_large_push_is_awaited_and_is_progress(make_sandbox: Make) -> None:
    sandbox = miss_writes(with_databases(make_sandbox), NAMES)
    write(sandbox, "db20", range(1, 100))
    sandbox.network.skip(10)
    sandbox.network.replication.batch, sandbox.network.replication.fill_rate = 1, 1
    come_back(sandbox, "--timeout=60s").expect(0, FOLLOWED)
    assert len(file_on(sandbox, POD, "db20").docs) == 100


@pytest.mark.slow
@pytest.mark.parametrize("case", ["never comes", "has gaps", "--all-copies"])
def test_without_evidence_everything_is_read_and_pushed(make_sandbox: Make, case: str) -> None:
    sandbox = miss_writes(with_databases(make_sandbox), NAMES)
    sandbox.network.replication.sync_rate = 1e-6
    if case == "has gaps":
        act_after(sandbox, 10, lambda: sandbox.ask(FIRST, "POST", f"/{LAST}/_sync_shards"))
    ended = come_back(sandbox, *([case] if case.startswith("-") else []))
    assert ended.json["not_checked"] == []


@pytest.mark.slow
def test_ranges_with_two_copies_are_all_read_and_pushed(make_sandbox: Make) -> None:
    sandbox = with_databases(make_sandbox)
    pairs = [f"pair{number:02}" for number in range(20)]
    for name in pairs:
        sandbox.ask(FIRST, "PUT", f"/{name}?q=1&n=2")
    ended = come_back(miss_writes(sandbox, [*NAMES, *pairs])).expect(0, FOLLOWED)
    pushed = {r.path.split("/")[1] for r in ended.requests if r.path.endswith("/_sync_shards")}
    assert pushed == {
        name for name in pairs if f"/{name}." in str([*sandbox.node(POD).volume.shards])
    }


@pytest.mark.slow
@pytest.mark.release
def test_the_order_on_real_nodes_with_a_writer(real_sandbox: Make) -> None:
    """Two pushes at a time give ``run`` more to wait for. No speed changes the result: the record
    makes ``run`` follow CouchDB, and a third of the timeout is longer than the test waits."""
    ini = {"chttpd_auth": {"iterations": "10"}, "mem3": {"sync_concurrency": "2"}}
    sandbox = form_cluster(real_sandbox(3, ini=ini))
    names = clone_databases(sandbox, 1000, ranges=2, documents=8)
    stop_with_record(sandbox)
    counts = miss_documents(sandbox, names[::2], backlog=6000)
    with writing_to(sandbox, names[1::2]):
        sandbox.replace(POD)
        ended = start(sandbox, "--timeout=60m", pod=POD).wait(900)
        assert find_behind(sandbox, POD, counts) == []
    ended.expect(0, FOLLOWED)

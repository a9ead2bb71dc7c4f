"""Guards against a pod start that is slow, or that overlooks outdated copies, at scale.

With many databases, a run begins by reading a sample of the copies. Unless its pod is starting, it
must be quick if no copy is behind, and thorough if one is.
"""

import pytest

from couchdiscover.observe.copies import search
from tests.support.running.runs import form_cluster, run
from tests.support.setups.documents import write
from tests.support.setups.nodes import has_equal_copies, intercept, put

pytestmark = [pytest.mark.slow, pytest.mark.in_ci]


DATABASES = [f"db{number:02}" for number in range(20)]
POD, SAMPLE = "couchdb-2", 6
"""The sample is larger than the four ranges of the system databases."""


@pytest.fixture
def sandbox(make_sandbox, monkeypatch):
    monkeypatch.setattr(search, "SAMPLE", SAMPLE)
    monkeypatch.setattr(search, "RANGES_AT_ONCE", 2)
    sandbox = form_cluster(make_sandbox(3))
    for database in DATABASES:
        sandbox.ask("couchdb-0", "PUT", f"/{database}?q=1")
    sandbox.network.skip(60)
    return sandbox


def databases_read(ended):
    paths = (request.path for request in ended.requests if "shards%2F" in request.path)
    return [*dict.fromkeys(path.split("%2F")[2].partition(".")[0] for path in paths)]


def miss_a_write_in_each(sandbox):
    """CouchDB brings the write only if it is told to."""
    sandbox.stop(POD)
    for database in DATABASES:
        write(sandbox, database, [0])
    sandbox.pause_replication(POD)
    sandbox.start(POD)


def bring_writes_when_told(sandbox, seconds_a_read=0.0):
    def answer(_pod, request):
        if request.path.endswith("/_sync_shards"):
            sandbox.resume_replication(POD)
        if request.path.startswith("/_node/_local/shards"):
            sandbox.network.skip(seconds_a_read)

    intercept(sandbox, answer)


@pytest.mark.parametrize("pod", [POD, None])
def test_each_run_reads_another_sample_in_which_two_copies_come_first(sandbox, pod):
    runs = [run(sandbox, pod=pod) for _ in range(4)]
    assert all("outside the sample" in ended.last_line for ended in runs)
    assert max(len(databases_read(ended)) for ended in runs) <= SAMPLE
    assert len({tuple(databases_read(ended)) for ended in runs}) > 1
    assert run(sandbox, "--all-copies", pod=pod).json["not_checked"] == []
    put(sandbox, "couchdb-0", "/pair?n=2&q=3")
    first, *others = databases_read(run(sandbox, pod=pod))
    assert first == "pair"
    assert len(others) >= SAMPLE - 2


@pytest.mark.parametrize("pod", [POD, None])
def test_all_copies_are_read_if_one_is_behind_although_that_outlasts_the_timeout(sandbox, pod):
    miss_a_write_in_each(sandbox)
    bring_writes_when_told(sandbox, seconds_a_read=2)
    ended = run(sandbox, "--timeout=60s", pod=pod).expect(0)
    assert ended.json["not_checked"] == []
    assert ended.json["warnings"] == []
    assert all(has_equal_copies(sandbox, database) for database in DATABASES)


def test_check_advises_to_read_all_copies(sandbox):
    miss_a_write_in_each(sandbox)
    checked = run(sandbox, "check").expect(3, reason="copies_incomplete")
    assert "Run `couchdiscover run --all-copies`" in checked.last_line
    bring_writes_when_told(sandbox)
    assert run(sandbox, "--all-copies").code == 0
    assert run(sandbox, "check", "--all-copies").json["verified"] == ["3 nodes", "72 shard copies"]

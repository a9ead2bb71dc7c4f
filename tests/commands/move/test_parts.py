"""A request that exceeds CouchDB's size limit is sent in parts, so it can fail halfway.

These tests guard against losing data if the run is killed between two parts, if a part or its
response is lost, or if a part takes so long that its session expires.
"""

import time

import pytest

from couchdiscover_sandbox.http import Wire
from tests.support.running.runs import form_cluster, run
from tests.support.setups.documents import of_copies, paths_by_pod
from tests.support.setups.nodes import ask, put
from tests.support.setups.scaling import add_late_writes, assert_data_on, with_data
from tests.support.setups.situations import configure

pytestmark = pytest.mark.slow

FIRST, THIRD = "couchdb-0", "couchdb-2"
EVENTS = ["killed", "answer lost", "request lost", "slow"]


def disturb(sandbox, event, is_part):
    """Lets the event meet the second part. Returns the sizes of all parts so far."""
    sizes = list[int]()

    def intercept(_pod, request, proceed):
        if event == "killed" and len(sizes) >= 2:
            return Wire(reset=True)
        if not (request.path.endswith("/_bulk_docs") and is_part(request)):
            return proceed()
        sizes.append(len(request.body))
        if len(sizes) != 2:
            return proceed()
        if event == "slow":  # longer than the cookie of a part is valid
            answer = proceed()
            sandbox.network.skip(8)
            return answer
        if event != "request lost":
            proceed()
        return Wire(reset=True)

    sandbox.intercept = intercept
    return sizes


def finish(sandbox, event, *words, pod=None):
    if event == "killed":
        assert run(sandbox, *words, "--timeout=5s", pod=pod).code != 0
        sandbox.intercept = None
    run(sandbox, *words, pod=pod).expect(0)


def limit_requests(sandbox, limit):
    configure(sandbox, sandbox.pods, "chttpd/max_http_request_size", str(limit))


@pytest.mark.parametrize("event", EVENTS)
def test_a_refill_copies_local_documents_in_parts_within_the_request_limit(make_sandbox, event):
    sandbox = form_cluster(make_sandbox(3))
    put(sandbox, FIRST, "/app?q=1")
    for number in range(40):
        put(sandbox, FIRST, f"/app/_local/device{number}", {"history": "x" * 2000})
    sandbox.replace(THIRD, data=False)
    limit_requests(sandbox, 20_000)
    sizes = disturb(sandbox, event, lambda request: b"_local/device" in request.body)
    finish(sandbox, event, pod=THIRD)
    assert len(sizes) >= 2
    assert max(sizes) <= 20_000
    assert ask(sandbox, THIRD, "/_up")["status"] == "ok"
    listings = of_copies(sandbox, "app", "_local_docs")
    assert [str(listing).count("'id': '_local/device") for listing in listings] == [40] * 3


@pytest.mark.parametrize("event", EVENTS)
def test_a_small_file_above_the_request_limit_is_copied_in_parts(make_sandbox, event):
    sandbox = form_cluster(make_sandbox(1))
    put(sandbox, FIRST, "/app?q=1")
    for number in range(12):
        put(sandbox, FIRST, f"/app/page{number}", {"text": "x" * 500})
    sandbox.scale(2)
    limit_requests(form_cluster(sandbox), 2000)
    sizes = disturb(sandbox, event, lambda request: b'"page' in request.body)
    finish(sandbox, event, "rebalance")
    assert len(sizes) >= 2
    assert [len(listing["rows"]) for listing in of_copies(sandbox, "app", "_all_docs")] == [12] * 2


@pytest.mark.parametrize("event", EVENTS)
def test_late_writes_above_the_request_limit_are_saved_in_parts(make_sandbox, event):
    sandbox = with_data(make_sandbox, 4)
    run(sandbox, "drain", "--replicas=3").expect(0)
    add_late_writes(sandbox, "couchdb-3", 60)
    limit_requests(sandbox, 2500)
    sizes = disturb(sandbox, event, lambda request: b'"late' in request.body)
    finish(sandbox, event, "scale", "--replicas=3")
    assert len(sizes) >= 2
    assert_data_on(sandbox, 3, late_writes=60)


def test_a_write_to_one_copy_reaches_the_others(newest_or_real):
    """A run that is killed between two parts of the late writes relies on this."""
    sandbox = form_cluster(newest_or_real(2))
    put(sandbox, FIRST, "/app?q=1")
    put(sandbox, FIRST, "/app/first", {})
    pass_time(sandbox)
    pod, path = paths_by_pod(sandbox, "app")[0]
    body = {"docs": [{"_id": "late", "_rev": f"1-{'a' * 32}"}], "new_edits": False}
    assert ask(sandbox, pod, f"{path}/_bulk_docs", "POST", body) == []
    pass_time(sandbox)
    assert [len(listing["rows"]) for listing in of_copies(sandbox, "app", "_all_docs")] == [2, 2]


def pass_time(sandbox):
    if sandbox.is_real:
        time.sleep(20)
    else:
        sandbox.network.skip(20)

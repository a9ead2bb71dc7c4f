"""Guards against a timeout while attachments are being copied, and against waiting for ever.

CouchDB writes all attachments of a batch before it shows any of its documents, so only the size of
the target's file shows progress. But that file also grows for other reasons.
"""

import re

import pytest

from couchdiscover.couch.shards import FileInfo, Transfer
from couchdiscover.observe.copies.growth import Growth
from couchdiscover_sandbox.http import Response
from tests.support.running.runs import form_cluster, run
from tests.support.setups.nodes import put
from tests.support.stubs.three_nodes import FIRST, SECOND, THIRD

MB = 1_000_000
TRANSFER = Transfer(FIRST, SECOND)


def source_of(file, data=100):
    return FileInfo("a" * 32, 5, 0, 5, 0, {"active": data * MB, "file": file * MB})


def target_of(file):
    return FileInfo("b" * 32, 0, 0, 0, 0, {"file": file * MB})


# Readings at intervals of 10 s: the checkpoint, and the MB in the source's and the target's file.
READINGS = {
    "attachments arrive": ([(0, 100, 0), (0, 100, 30), (0, 100, 50)], 50),
    "they arrive slowly": ([(0, 100, 0), (0, 100, 0.4), (0, 100, 0.8), (0, 100, 1.25)], 1.25),
    "the file was large before": ([(0, 100, 70), (0, 100, 70)], 0),
    "clients write to both": ([(0, 100, 0), (0, 150, 50), (0, 200, 100)], 0),
    "a write reaches the target late": ([(0, 100, 0), *[(0, 105, 0)] * 9, (0, 105, 5)], 0),
    "the push was queued for long": ([*[(0, 100, 0)] * 1000, (0, 100, 2)], 2),
    "test writes add up": ([(0, 100, number * 0.015) for number in range(1000)], 0),
    "the source is compacted": ([(0, 300, 0), (0, 100, 0)], 0),
    "the target is compacted": ([(0, 100, 70), (0, 100, 10), (0, 100, 30)], 20),
    "the push keeps starting over": ([(0, 100, number * 90) for number in range(20)], 400),
    "the next batch begins": ([(0, 100, 0), (0, 100, 900), (2, 100, 900), (2, 100, 930)], 430),
    "the checkpoint wavers": ([(2, 100, 0), (2, 100, 900), (0, 100, 950), (2, 100, 990)], 400),
}


@pytest.mark.parametrize(("readings", "counted"), READINGS.values(), ids=READINGS)
def test_only_growth_that_a_push_explains_counts(readings, counted):
    growth = Growth()
    for number, (seq, source, target) in enumerate(readings):
        growth.note(TRANSFER, seq, source_of(source), target_of(target), now=10 * number)
    assert growth.total == counted * MB


def test_the_size_so_far_counts_each_incomplete_and_large_copy_once():
    growth = Growth()
    growth.note(TRANSFER, 0, source_of(100), target_of(30), now=0)
    growth.note(Transfer(THIRD, SECOND), 0, source_of(100), target_of(30), now=0)
    growth.note(Transfer(FIRST, THIRD), 0, source_of(100), target_of(7), now=0)
    growth.note(Transfer(THIRD, FIRST), 0, source_of(0.5, data=0.5), target_of(0.2), now=0)
    assert growth.size_of({FIRST, SECOND}) == 30 * MB


# --- whole commands ---

PHOTOS_BYTES = 100 * MB
TIMEOUT = "--timeout=20s"


def with_photos(make_sandbox, command):
    """Returns a cluster in which the command must bring a copy of ``photos`` to couchdb-1."""
    sandbox = form_cluster(make_sandbox(1 if command == "rebalance" else 2))
    put(sandbox, "couchdb-0", "/photos?q=1")
    put(sandbox, "couchdb-0", "/photos/first", {})
    # The first batch, of one document, arrives at once. With this, it is 5 % of the changes.
    for _ in range(18):
        put(sandbox, "couchdb-0", "/photos/_revs_limit", 1000)
    put(sandbox, "couchdb-0", "/photos/last", {})
    sandbox.network.skip(60)
    if command == "rebalance":
        sandbox.scale(2)
        form_cluster(sandbox)
    else:
        sandbox.lose_volume("couchdb-1")
    return sandbox


def send_attachments(sandbox, seconds, *, arrives=True, fails=lambda *_: False):
    """Lets the file on couchdb-1 grow by the size of the photos in ``seconds``. The documents then
    appear, or else the file goes on growing. ``fails`` gets the share that has been sent."""
    started, replication = sandbox.network.now(), sandbox.network.replication
    replication.batch, replication.fill_rate = (
        1,
        sandbox.network.pace / seconds if arrives else 1e-9,
    )

    def answer(pod, request, proceed):
        share = (sandbox.network.now() - started) / seconds
        assert share < 10, "the command does not end"
        if fails(share, request):
            return Response(500, {"error": "error", "reason": "of the test"})
        response = proceed()
        body = response.body if isinstance(response, Response) else None
        if isinstance(body, dict) and "sizes" in body and "photos." in request.path:
            body["sizes"]["file"] += int(PHOTOS_BYTES * (share if pod == "couchdb-1" else 1))
            body["sizes"]["active"] = PHOTOS_BYTES if body["doc_count"] == 2 else 0
        return response

    sandbox.intercept = answer


@pytest.mark.slow
@pytest.mark.in_ci
def test_a_move_counts_down_while_only_attachments_arrive_even_after_a_failed_step(make_sandbox):
    sandbox, failures = with_photos(make_sandbox, "rebalance"), [True]

    def fails_once(share, request):
        return share > 0.5 and "/_reshard" in request.path and bool(failures) and failures.pop()

    send_attachments(sandbox, seconds=100, fails=fails_once)
    log = run(sandbox, "rebalance", TIMEOUT).expect(0).err
    assert "of the test" in log
    left = [float(size) for size in re.findall(r"copying: ([\d.]+) MB left", log)]
    assert left == sorted(left, reverse=True)
    assert len({size for size in left if 10 < size < 90}) >= 3


@pytest.mark.slow
def test_a_refill_shows_its_size_while_only_attachments_arrive(make_sandbox):
    sandbox = with_photos(make_sandbox, "run")
    send_attachments(sandbox, seconds=60)
    log = run(sandbox, TIMEOUT, pod="couchdb-1").expect(0).err
    assert len(set(re.findall(r"Refilling: .* left \(([\d.]+) MB so far\)", log))) >= 3


@pytest.mark.slow
@pytest.mark.in_ci
@pytest.mark.parametrize("command", ["rebalance", "run"])
def test_a_push_that_keeps_starting_over_times_out(make_sandbox, command):
    sandbox = with_photos(make_sandbox, command)
    send_attachments(sandbox, seconds=15, arrives=False)
    started = sandbox.network.now()
    ended = run(sandbox, command, TIMEOUT).expect(4)
    assert sandbox.network.now() - started > 4 * 15, "the first repeats must count as progress"
    assert "copying: 0 kB left" not in ended.err

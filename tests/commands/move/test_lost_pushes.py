"""Whether a move starts an internal replication again if it is lost, and only then."""

import pytest

from couchdiscover.commands.move.observe import TINY_FILE_DOCUMENTS
from tests.support.running.runs import form_cluster, run
from tests.support.setups.documents import paths_by_pod, write
from tests.support.setups.nodes import intercept, put
from tests.support.setups.situations import configure

pytestmark = pytest.mark.slow

SOURCE, TARGET = "couchdb-0", "couchdb-1"
DOCUMENTS, FILL_SECONDS = TINY_FILE_DOCUMENTS + 10, 600


def before_a_long_fill(make):
    sandbox = form_cluster(make(1))
    put(sandbox, SOURCE, "/large?q=1")
    write(sandbox, "large", range(DOCUMENTS))
    sandbox.scale(2)
    configure(form_cluster(sandbox), sandbox.pods, "cluster/n", "2")
    replication = sandbox.network.replication
    replication.batch, replication.fill_rate = 5, DOCUMENTS / FILL_SECONDS * sandbox.network.pace
    return sandbox


@pytest.mark.parametrize("seconds", [200, 400])
def test_a_fill_continues_after_a_late_restart_of_its_target(make_sandbox, seconds):
    """By then, two of the regular checks for stuck pushes take longer than the default timeout."""
    sandbox = before_a_long_fill(make_sandbox)
    now = sandbox.network.now
    events = [(now() + seconds, sandbox.stop), (now() + seconds + 20, sandbox.start)]

    def restart_the_target(pod, _request):
        if events and pod != TARGET and now() > events[0][0]:
            events.pop(0)[1](TARGET)

    intercept(sandbox, restart_the_target)
    run(sandbox, "rebalance").expect(0)
    assert not events
    (path,) = {path for _, path in paths_by_pod(sandbox, "large")}
    assert sandbox.ask(TARGET, "GET", path)["doc_count"] == DOCUMENTS


def test_a_fill_that_advances_is_not_started_again(make_sandbox):
    sandbox = before_a_long_fill(make_sandbox)
    began = sandbox.network.now()
    requests = run(sandbox, "rebalance").expect(0).requests
    starts = [each.time - began for each in requests if each.path == "/large/_sync_shards"]
    assert starts
    assert not [start for start in starts if FILL_SECONDS / 4 < start < FILL_SECONDS * 3 / 4]

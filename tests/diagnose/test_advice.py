"""Guards against advice that does not work when it is followed step by step.

The advice comes from the documentation, and from messages that are not covered by the test of a
single problem.
"""

import pytest

from couchdiscover_sandbox.http import Response
from tests.support.running.runs import form_cluster, run
from tests.support.setups.nodes import assert_ready, intercept, put, separate
from tests.support.setups.scaling import number_pods
from tests.support.setups.situations import configure, make_cluster, pass_time

pytestmark = pytest.mark.slow


def test_undo_a_change_of_the_first_number(make_sandbox):
    """More replicas would not bring ``couchdb-0`` back, so the message names the other setting."""
    sandbox = make_cluster(make_sandbox)
    volume = sandbox.volume("couchdb-0")
    number_pods(sandbox, 1, 3)
    ended = run(sandbox).expect(3, reason="members_stale")
    assert "Set ordinals.start: 0 and replicas: 4" in ended.last_line
    number_pods(sandbox, 0, 4)
    sandbox.restore("couchdb-0", volume)
    pass_time(sandbox)
    assert run(sandbox).code == 0
    assert_ready(sandbox)


def test_a_firewall_between_the_nodes(make_sandbox):
    """CouchDB then answers ``_system`` only after many seconds. The message names the ports."""
    sandbox = make_cluster(make_sandbox)
    for pod in sandbox.pods:
        separate(sandbox, pod)

    def hang(_pod, request):
        if request.path.endswith("/_system"):
            sandbox.network.sleep(15.0)
        return

    intercept(sandbox, hang)
    for command, code in (["run", "--timeout=60s"], 4), (["check"], 3):
        ended = run(sandbox, *command).expect(code)
        assert "4369 and 9100" in ended.last_line


# --- advice that would do harm, or cannot help ---


@pytest.mark.parametrize(
    ("error", "pods", "may_move"),
    [
        ("file_corruption", ["couchdb-1"], True),
        ("emfile", ["couchdb-1"], False),
        ("all_dbs_active", ["couchdb-1"], False),
        ("file_corruption", ["couchdb-0", "couchdb-1"], False),
    ],
)
def test_moving_a_file_is_advised_only_if_it_is_corrupt_and_has_a_good_copy(
    make_sandbox, error, pods, may_move
):
    sandbox = form_cluster(make_sandbox(2))
    put(sandbox, "couchdb-0", "/orders?q=1")
    failure = Response(500, {"error": "error", "reason": error})
    intercept(sandbox, lambda pod, r: failure if pod in pods and "orders." in r.path else None)
    ended = run(sandbox, "check")
    assert ended.reason == "copies_unreadable"
    assert f".couch: error: {error})" in ended.last_line
    assert ("treat a file as damaged" in ended.last_line) is may_move
    assert ("leave the file where it is" in ended.last_line) is not may_move


@pytest.mark.parametrize("name", ["nonode@nohost", "couchdb@127.0.0.1", None])
def test_one_node_on_purpose(make_sandbox, name):
    options = {"couchdb-0": {"name": name}} if name else {}
    sandbox = make_sandbox(1, ini={"couchdb": {"single_node": "true"}}, pod_options=options)
    put(form_cluster(sandbox), "couchdb-0", "/notes")
    assert run(sandbox, "check").problems.keys() <= {"uuid_not_configured"}


@pytest.mark.parametrize("words", ["scale --replicas=2", "drain --pod=couchdb-2"])
def test_a_run_that_needs_two_copies_does_not_advise_three(make_sandbox, words):
    sandbox = form_cluster(make_sandbox(3))
    assert "set `[cluster] n` to 2" in run(sandbox, *words.split()).last_line
    configure(sandbox, sandbox.pods, "cluster/n", "2")
    for options in (["--dry-run"], []):
        ended = run(sandbox, *words.split(), *options)
        assert "`[cluster] n` is low" not in ended.err
    assert ended.code == 0


def test_a_timeout_names_its_request(make_sandbox):
    sandbox = form_cluster(make_sandbox(1))
    intercept(
        sandbox, lambda _, r: sandbox.network.sleep(6) if "_cluster_setup" in r.path else None
    )
    assert "couchdb-0 to answer: GET /_cluster_setup timed out" in run(sandbox, "check").last_line

"""Guards against a timeout (exit code 4) whose message hides the real cause.

The last line must report the last real failure, rather than a request that the deadline cut short
or a failure that is over, unless nothing at all is known.
"""

import re

import pytest

from couchdiscover.engine.verdicts import CORRECT_FIRST, TRY_AGAIN
from couchdiscover.output.listing import LONGEST
from couchdiscover_sandbox.http import Response
from couchdiscover_sandbox.testbed import API
from tests.support.running.runs import call_after_requests, run
from tests.support.setups.nodes import create_documents, intercept, put
from tests.support.setups.orders import grown

pytestmark = pytest.mark.slow

READING = [
    "check",
    "plan",
    "adopt --dry-run",
    "rebalance --dry-run",
    "drain --replicas=2 --dry-run",
]
BROKEN = Response(500, {"error": "badmatch", "reason": "eio"})


@pytest.mark.parametrize("command", READING)
def test_without_the_kubernetes_api_nothing_is_known(make_sandbox, command):
    sandbox = make_sandbox(1)
    closed = sandbox.kubeconfig.with_name("closed")
    closed.write_text(re.sub(r"(http://[0-9.]+):\d+", r"\1:1", sandbox.kubeconfig.read_text()))
    ended = run(sandbox, *command.split(), "--kubeconfig", str(closed)).expect(4)
    assert "Nothing is known about the cluster. Cannot reach the Kubernetes API" in ended.last_line
    assert run(sandbox, *command.split(), "--statefulset=typo").code == 3
    intercept(sandbox, lambda pod, _: Response(503, {}) if pod == API else None)
    assert run(sandbox, *command.split()).code == 4


@pytest.mark.parametrize("timeout", ["7s", "8s", "9s"])
def test_a_step_fails_and_the_last_try_has_no_time(sandbox, timeout):
    """Each try takes a while, so the deadline ends one of them, or the observation after it."""

    def fail_slowly(_, request):
        if (request.method, request.path) != ("PUT", "/orders"):
            return None
        sandbox.network.sleep(3.0)
        return BROKEN

    intercept(sandbox, fail_slowly)
    ended = run(sandbox, "--ensure-db=orders", f"--timeout={timeout}").expect(4)
    assert "PUT /orders returned 500 badmatch: eio" in ended.last_line
    assert "Kubernetes" not in ended.last_line
    assert re.search(r" DEBUG .* returned 500 badmatch: eio", ended.err)


@pytest.mark.parametrize("status", [400, 500])
def test_a_read_fails_and_the_plan_goes_on_without_it(sandbox, status):
    create_documents(sandbox, "couchdb-0", "orders")
    sandbox.network.skip(60)
    sandbox.lose_volume("couchdb-2")
    sandbox.network.skip(5)

    def refuse(pod, request):
        is_copy = pod == "couchdb-2" and "/orders." in request.path
        return Response(status, {"error": "badmatch", "reason": "eio"}) if is_copy else None

    intercept(sandbox, refuse)
    for pod in (None, "couchdb-2"):
        ended = run(sandbox, "--timeout=3s", pod=pod).expect(4)
        assert re.search(
            "Timed out waiting for .*couchdb-2.* failed to ask couchdb-2", ended.last_line
        )
        assert f"{status} badmatch: eio" in ended.last_line
        assert len(ended.json["message"]) <= LONGEST


def test_a_failure_that_is_over_is_not_named(make_sandbox):
    sandbox = make_sandbox(3)
    sandbox.stop("couchdb-2")
    failures = [BROKEN]
    intercept(sandbox, lambda pod, _: failures.pop() if pod == "couchdb-1" and failures else None)
    ended = run(sandbox, "--timeout=5s").expect(4)
    assert failures == []
    assert "couchdb-2 to answer: connection refused" in ended.last_line
    assert "eio" not in ended.last_line


def test_the_log_names_each_pod_for_which_it_waits(sandbox):
    sandbox.stop("couchdb-1")

    def swap():
        sandbox.stop("couchdb-2")
        sandbox.start("couchdb-1")

    call_after_requests(sandbox, "/statefulsets/", swap, times=2)
    ended = run(sandbox, "--timeout=8s")
    waits = re.findall(r" INFO +Waiting for (couchdb-\d) to answer", ended.err)
    assert list(dict.fromkeys(waits)) == ["couchdb-1", "couchdb-2"]


@pytest.mark.parametrize(("words", "code"), [("rebalance", 4), ("scale --replicas=3", 3)])
def test_only_moves_wait_for_the_end_of_a_maintenance(sandbox, words, code):
    put(sandbox, "couchdb-1", "/_node/_local/_config/couchdb/maintenance_mode", "true")
    run(sandbox, *words.split(), "--timeout=3s").expect(code, "Maintenance mode is on: couchdb-1")


def test_a_member_without_its_role_binding_stays_out(sandbox):
    sandbox.api.forbid("*", "*")
    run(sandbox, pod="couchdb-2").expect(5, "Forbidden")


@pytest.mark.parametrize(
    ("command", "path", "status"),
    [
        ("run", "_dbs/_all_docs", 400),
        ("run", "/_membership", 404),
        ("run --ensure-db=orders2", "/orders2", 400),
        ("rebalance", "/_security", 413),
        ("rebalance", "/_bulk_docs", 404),
        ("rebalance", "/_bulk_docs", 500),
    ],
)
def test_another_try_is_advised_only_if_it_can_help(make_sandbox, command, path, status):
    sandbox = grown(make_sandbox)

    def reject(_, request):
        is_meant = path in request.path and (command != "rebalance" or "shards" in request.path)
        return Response(status, {"error": "refused", "reason": "always"}) if is_meant else None

    intercept(sandbox, reject)
    message = run(sandbox, *command.split(), "--timeout=15s").expect(4).json["message"]
    assert f"returned {status} refused: always" in message
    assert message.endswith(TRY_AGAIN if status == 500 else CORRECT_FIRST)


def test_one_rejection_is_not_the_reason_of_a_timeout(sandbox):
    answers = iter([Response(400, {"error": "refused", "reason": "once"})])

    def reject_once(_, request):
        if (request.method, request.path) != ("PUT", "/orders"):
            return None
        sandbox.stop("couchdb-2")
        return next(answers, None)

    intercept(sandbox, reject_once)
    run(sandbox, "--ensure-db=orders", "--timeout=20s").expect(4, TRY_AGAIN)

"""What ``run`` in a pod does if it cannot copy the shared settings.

That should not keep a verified member from becoming Ready.
"""

import pytest

from couchdiscover.engine.runner import TRIES
from couchdiscover_sandbox.http import Request, Response
from tests.support.running.runs import form_cluster, run
from tests.support.setups.nodes import intercept

POD = "couchdb-0"


def ignore_writes(_, request):
    if not request.is_write or request.path == "/_session":
        return None
    return Response(200, '""') if "/_config/" in request.path else Response(201, {"ok": True})


def test_only_a_pod_goes_on_without_the_shared_settings(make_sandbox):
    sandbox = form_cluster(make_sandbox(2))
    sandbox.restart(POD)
    intercept(sandbox, ignore_writes)
    run(sandbox, "--timeout=30s").expect(3, "but nothing changed")
    warnings = run(sandbox, pod=POD).expect(0).json["warnings"]
    assert "Failed to copy shared settings" in str(warnings)


def fail_first_settings(sandbox, failures):
    """Fails the first writes of a setting, and returns a list that collects all such writes."""
    writes = list[Request]()

    def fail(_, request):
        if request.method != "PUT" or "/_config/" not in request.path:
            return None
        writes.append(request)
        return Response(500, {"error": "unknown_error"}) if len(writes) <= failures else None

    intercept(sandbox, fail)
    return writes


def test_a_step_that_was_reported_as_failed_is_not_sent_again(sandbox):
    """If it then succeeded, the warning would be wrong."""
    sandbox.replace(POD)
    writes = fail_first_settings(sandbox, TRIES)
    assert "Failed to copy shared settings" in str(run(sandbox, pod=POD).expect(0).json["warnings"])
    assert len(writes) == TRIES


@pytest.mark.slow
@pytest.mark.in_ci
def test_a_session_secret_that_the_setup_needs_is_tried_until_it_is_set(make_sandbox):
    sandbox = make_sandbox(2, secret=False)
    writes = fail_first_settings(sandbox, 2 * TRIES + 1)
    run(sandbox, pod="couchdb-1").expect(0)
    assert len(writes) > 2 * TRIES + 1


def test_a_pod_does_not_go_on_without_joining(make_sandbox):
    sandbox = make_sandbox(2)
    intercept(sandbox, ignore_writes)
    run(sandbox, "--timeout=30s", pod="couchdb-1").expect(3, "but nothing changed")

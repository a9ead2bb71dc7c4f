"""Guards against results that depend on the machine's load or on its clock's starting value.

On Linux, the monotonic clock starts at the machine's uptime, so it differs in every test run.
"""

import pytest

from couchdiscover_sandbox.couchdb import clock
from tests.support.running.runs import form_cluster, run, start
from tests.support.setups.nodes import create_documents

STARTS = [0.0, 0.1, 10.3, 30.7, 70.2, 100.0, 100.1, 110.9, 200.3, 230.6, 500.1, 1000.7, 1e9]
"""Seconds. Rounding errors change if a wait begins below a power of two and ends above it."""


@pytest.mark.slow
@pytest.mark.parametrize("uptime", STARTS)
def test_a_drain_ends(make_sandbox, monkeypatch, uptime):
    """``drain`` has the most waits, and they restart its deadline."""
    monkeypatch.setattr(clock, "START", uptime)
    sandbox = form_cluster(make_sandbox(4))
    create_documents(sandbox, "couchdb-0", "orders")
    ended = run(sandbox, "drain", "--pod", "couchdb-0").expect(0)
    assert "restart_node" in ended.step_kinds
    assert " for 0 s" not in ended.err


def test_real_time_passes_only_after_a_process_has_started(make_sandbox):
    sandbox = form_cluster(make_sandbox(1))
    formed_at = sandbox.network.now()
    sandbox.restart("couchdb-0")
    assert sandbox.network.now() == formed_at
    start(sandbox, "--version").wait().expect(0)
    assert sandbox.network.now() > formed_at

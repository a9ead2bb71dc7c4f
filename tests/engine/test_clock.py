"""No result depends on the value at which the clock starts. On Linux, this is the uptime."""

import time
from types import SimpleNamespace

import pytest

from couchdiscover_sandbox.couchdb import clock
from tests.support.nodes import Make, create_documents
from tests.support.runs import form_cluster, run

STARTS = [
    100.1,
    pytest.param(1e9, id="30 years", marks=pytest.mark.slow),
    *(
        pytest.param(start, marks=pytest.mark.slow)
        for start in (0.0, 0.1, 10.3, 30.7, 70.2, 100.0, 110.9, 200.3, 230.6, 500.1, 1000.7)
    ),
]
"""Seconds. Rounding errors change if a wait begins below a power of two and ends above it."""


@pytest.mark.parametrize("start", STARTS)
@pytest.mark.sampled
def test_a_drain_ends(make_sandbox: Make, monkeypatch: pytest.MonkeyPatch, start: float) -> None:
    """``drain`` has the most waits, and they restart its deadline."""
    monkeypatch.setattr(clock, "START", start)
    standing = SimpleNamespace(monotonic=lambda: 0.0, time=time.time, sleep=time.sleep)
    monkeypatch.setattr(clock, "time", standing)  # so that each run has the same rounding errors
    sandbox = form_cluster(make_sandbox(4))
    create_documents(sandbox, "couchdb-0", "orders")
    ended = run(sandbox, "drain", "--pod", "couchdb-0")
    ended.expect(0)
    assert "restart_node" in ended.step_kinds
    assert " for 0 s" not in ended.err

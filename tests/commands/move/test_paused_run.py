"""Whether all threads of a paused run stop once another run has taken over its lease.

Its documents are old by then, so a write could undo a purge. The short-lived cookie of the write
does not prevent that if a thread first sends a harmless request, and so learns the node's new time.
"""

import threading
from concurrent.futures import ThreadPoolExecutor, wait
from types import SimpleNamespace
from typing import Any

import pytest

from couchdiscover.commands.move.goals import CancelDrain
from couchdiscover.commands.move.lease import LEASE_KEY, LEASE_SECONDS, LEASE_SECTION, Lease
from couchdiscover.engine.lock import RENEWAL_CHECK_SECONDS
from couchdiscover.errors import Incomplete
from couchdiscover.net.deadline import Deadline
from tests.support.observations import node, observation

PATIENCE = 0.3
"""The real seconds for which the second thread gets the chance to overtake the first."""


class LeaseNode:
    """Stores the lease, and can hold back its responses. It also serves as the run's clock."""

    def __init__(self) -> None:
        self.time = 100.0
        self.settings = dict[str, str]()
        self.is_asked, self.may_respond = threading.Event(), threading.Event()

    def now(self) -> float:
        return self.time

    def uptime(self) -> float:
        self.is_asked.set()
        assert self.may_respond.wait(60)
        return self.time

    def config(self) -> dict[str, dict[str, str]]:
        return {LEASE_SECTION: self.settings}

    def set_in_memory(self, _section: str, key: str, value: str) -> None:
        self.settings[key] = value


@pytest.mark.parametrize(
    ("pause", "second_thread_stops"),
    [
        pytest.param(LEASE_SECONDS, True, id="the lease could have expired"),
        pytest.param(RENEWAL_CHECK_SECONDS, False, id="the lease is still valid"),
    ],
)
def test_a_thread_waits_for_the_renewal_only_if_the_lease_could_have_expired(
    monkeypatch: pytest.MonkeyPatch, pause: float, second_thread_stops: bool
) -> None:
    lease_node: Any = LeaseNode()
    session: Any = SimpleNamespace(
        runtime=SimpleNamespace(clock=lease_node), deadline=Deadline(0, lease_node)
    )
    monkeypatch.setattr(Lease, "_connect", lambda *_: lease_node)
    lease = Lease(session, CancelDrain((), None))
    lease_node.may_respond.set()
    lease.take(observation(node(0), size=1))
    lease.confirm()

    lease_node.time += pause
    lease_node.settings[LEASE_KEY] = "999 another-run"
    lease_node.is_asked.clear()
    lease_node.may_respond.clear()
    with ThreadPoolExecutor() as threads:
        first = threads.submit(lease.renew_if_due)
        assert lease_node.is_asked.wait(60)
        second = threads.submit(lease.renew_if_due)
        wait([second], timeout=PATIENCE if second_thread_stops else 60)
        lease_node.may_respond.set()
    assert isinstance(first.exception(), Incomplete)
    assert isinstance(second.exception(), Incomplete) is second_thread_stops

"""A Job that has watched a refill must still notice what happens to the node afterwards.

Reference copies spare the Job a second comparison when the node's maintenance mode ends. They show
only the writes that the other nodes have received, so they must not be used for any other outage.
"""

import pytest

from couchdiscover_sandbox.http import Wire
from tests.support.running.runs import run
from tests.support.setups.documents import write
from tests.support.setups.nodes import intercept, separate
from tests.support.setups.orders import FIRST, POD, SECOND, with_local_documents
from tests.support.setups.sandbox import Sandbox
from tests.support.setups.situations import reconnect

pytestmark = [pytest.mark.slow, pytest.mark.in_ci]


MODE = "/_node/_local/_config/couchdb/maintenance_mode"
OWNER = "/_node/_local/_config/couchdiscover/maintenance"

EVENT_SECONDS = 5
"""The time between two events, in which the Job observes the nodes at least once."""


class Scenario:
    """A refilled node that is still in maintenance mode, and the events that can follow."""

    def __init__(self, make):
        self.sandbox: Sandbox = with_local_documents(make)
        self.is_silent = False
        self.sandbox.pause_replication(POD)
        self.sandbox.lose_volume(POD)
        self.sandbox.network.skip(5)
        run(self.sandbox, "--timeout=5s", pod=POD).expect(4, "stays in maintenance mode")
        self.sandbox.resume_replication(POD)
        self.sandbox.network.skip(60)

    def end_mode(self):
        self.sandbox.ask(POD, "PUT", MODE, "false")

    def record_end(self):
        self.sandbox.ask(POD, "PUT", OWNER, "refilled")

    def miss_writes(self):
        self.sandbox.ask(POD, "PUT", MODE, "true")
        self.sandbox.pause_replication(POD)
        write(self.sandbox, "orders", range(5, 10))

    def fall_silent(self):
        self.is_silent = True

    def accept_a_write_alone(self):
        for pod in self.sandbox.pods:
            self.sandbox.pause_replication(pod)
        separate(self.sandbox, POD)
        assert self.sandbox.ask(POD, "PUT", "/orders/alone", {})["ok"]
        reconnect(self.sandbox, POD)

    def respond(self):
        self.is_silent = False

    def stop_waiting(self):
        self.sandbox.scale(3)

    def run_job(self, events):
        """Runs a Job, which a fourth pod without a node keeps waiting until the events are over."""
        now = self.sandbox.network.now
        left, next_at = [*events, Scenario.stop_waiting], now() + EVENT_SECONDS

        def play(pod, request):
            nonlocal next_at
            if left and "/statefulsets/" in request.path and now() >= next_at:
                next_at = now() + EVENT_SECONDS
                left.pop(0)(self)
            return Wire(reset=True) if self.is_silent and pod == POD else None

        self.sandbox.scale(4, running=False)
        intercept(self.sandbox, play)
        ended = run(self.sandbox, f"--timeout={(len(events) + 4) * EVENT_SECONDS}s")
        assert not left
        return ended


END = [Scenario.end_mode, Scenario.record_end]
"""The two writes with which another run ends the mode. The Job reads the node between them."""


def test_the_node_misses_writes_after_its_refill(make_sandbox):
    ended = Scenario(make_sandbox).run_job([*END, Scenario.miss_writes, Scenario.end_mode])
    ended.expect(4, f"{POD} to have complete shard copies")


@pytest.mark.parametrize(
    "before",
    [
        pytest.param([*END, Scenario.fall_silent], id="the Job has seen the mode end"),
        pytest.param([Scenario.fall_silent, *END], id="the mode has ended unseen"),
    ],
)
def test_the_node_accepts_a_write_alone_after_its_refill(make_sandbox, before):
    """The other nodes look connected throughout, and their reference copies stay unchanged."""
    ended = Scenario(make_sandbox).run_job(
        [*before, Scenario.accept_a_write_alone, Scenario.respond]
    )
    ended.expect(4, f"{FIRST}, {SECOND} to have complete shard copies")

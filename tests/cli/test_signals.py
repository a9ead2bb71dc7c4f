"""Guards against a command that continues to change the cluster after a signal.

After the first signal no further step may begin, whichever exception is raised. A second signal
must end the process at once, even if the cleanup hangs.
"""

import signal
import threading

import pytest

from couchdiscover.cli import process
from couchdiscover.commands.move import observe
from couchdiscover_sandbox.http import Wire
from tests.support.running.processes import MAX_SECONDS
from tests.support.running.runs import form_cluster, run, start
from tests.support.setups.nodes import intercept
from tests.support.setups.scaling import with_data


@pytest.fixture
def signal_handlers():
    """Gives this process the handlers of the command."""
    before = {number: signal.getsignal(number) for number in (signal.SIGINT, signal.SIGTERM)}
    process.catch_signals()
    yield
    process._caught.clear()
    for number, handler in before.items():
        signal.signal(number, handler)


@pytest.mark.slow
@pytest.mark.in_ci
@pytest.mark.usefixtures("signal_handlers")
@pytest.mark.parametrize("clean_up_fails", [False, True])
def test_ctrl_c_stops_a_scale_down(make_sandbox, monkeypatch, clean_up_fails):
    """The signal arrives during a move, while shard maps list placeholders (made-up nodes).

    A ``finally`` block removes them.
    """
    monkeypatch.setattr(observe, "TINY_FILE_DOCUMENTS", -1)
    sandbox, failures = with_data(make_sandbox, 4), [Wire(reset=True)] * clean_up_fails

    def answer(_pod, request):
        if process.interruption():
            return failures.pop() if failures and "_dbs/_all_docs" in request.path else None
        if request.path.endswith("/_sync_shards"):
            signal.raise_signal(signal.SIGINT)
        return None

    intercept(sandbox, answer)
    ended = run(sandbox, "scale", "--replicas=3").expect(130)
    assert sandbox.replicas == 4
    assert failures == []
    assert ended.step_kinds == ["cordon_node"]
    sandbox.intercept = None
    process._caught.clear()
    assert run(sandbox, "scale", "--replicas=3").code == 0


def test_a_second_signal_ends_a_clean_up_that_hangs(make_sandbox):
    sandbox, has_ended = form_cluster(make_sandbox(3)), threading.Event()
    signals = [signal.SIGTERM, signal.SIGINT]

    def answer(_pod, request):
        if request.path.endswith("/_system") and signals:  # to take the lease, and to release it
            running.send_signal(signals.pop())
            if not signals:
                has_ended.wait(MAX_SECONDS)

    intercept(sandbox, answer)
    running = start(sandbox, "rebalance")
    ended = running.wait()
    has_ended.set()
    ended.expect(143, out="")

"""Starts pods as our chart does, with CouchDB in maintenance mode, and kills their runs."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from itertools import count

from tests.support.checks.guard import Guard
from tests.support.running.scheduler import KILLED, Scheduler
from tests.support.setups.nodes import Make, send_request, stop_pods
from tests.support.setups.sandbox import Sandbox


def start_like_the_chart(sandbox: Sandbox, pod: str, *, empty: bool = False) -> None:
    """Replaces a pod by one of our chart, up to the moment in which ``run`` would begin."""
    sandbox.starts_closed = True
    sandbox.stop(pod)
    sandbox.wipe(pod, data=empty)
    sandbox.initialize(pod)
    sandbox.start(pod)


def is_open(sandbox: Sandbox, pod: str) -> bool:
    """Whether ``/_up`` succeeds, so that the pod can be Ready."""
    return send_request(sandbox, pod, "/_up").ok


def new_nodes(make: Make, size: int) -> Sandbox:
    """Returns the pods of a first installation of our chart."""
    sandbox = make(size)
    for pod in sandbox.pods:
        start_like_the_chart(sandbox, pod, empty=True)
    return sandbox


def killed_at_each_write(prepare: Callable[[], Sandbox], pod: str) -> Iterator[tuple[int, Sandbox]]:
    """Kills the pod's run after no write, one write and so on, each time in a new sandbox.

    Yields that number and the sandbox. Fails if this run or the caller's next runs do harm.
    """
    for writes in count():
        guard = Guard(sandbox := prepare())
        with Scheduler(sandbox) as scheduler:
            code = scheduler.wait(scheduler.start(pod=pod, writes=writes)).code
        yield writes, sandbox
        assert guard.harmful == [], writes
        sandbox.close()
        if code != KILLED:
            break
    assert writes > 2


@contextmanager
def not_created(sandbox: Sandbox, *pods: str) -> Iterator[None]:
    """Lets the StatefulSet's status say that these pods do not exist yet."""
    stop_pods(sandbox, *pods)
    hidden = {pod: sandbox.existing.pop(pod) for pod in pods}
    sandbox.publish()
    yield
    sandbox.existing.update(hidden)
    sandbox.publish()

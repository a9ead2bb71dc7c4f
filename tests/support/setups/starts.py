"""Starts pods as our chart does, with CouchDB in maintenance mode, and kills their runs."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from itertools import count

import pytest

from couchdiscover_sandbox.couchdb.volume import has_hash
from couchdiscover_sandbox.http import SERVERS
from tests.support.checks.guard import Guard
from tests.support.running.scheduler import KILLED, Scheduler
from tests.support.setups.documents import paths_by_pod
from tests.support.setups.nodes import Make, put, send_request, stop_pods
from tests.support.setups.sandbox import Sandbox
from tests.support.waiting import wait_until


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


def all_behind(sandbox: Sandbox, copies: int) -> list[tuple[str, str]]:
    """Restarts all pods closed, just after each copy has received a write that the others lack.

    Returns each written document's path, once for each pod that should have it.
    """
    put(sandbox, sandbox.pods[0], f"/outage?q={len(sandbox.pods)}&n={copies}")
    wait_until(lambda: all(send_request(sandbox, pod, "/outage").ok for pod in sandbox.pods))
    files = paths_by_pod(sandbox, "outage")
    ids, documents = (f"d{number}" for number in count()), []
    for pod, path in files:  # within the 5 s before CouchDB pushes a write
        hash_range = path.split("%2F")[1]
        documents.append(f"{path}/{next(each for each in ids if has_hash(hash_range, each))}")
        put(sandbox, pod, documents[-1], {})
    for pod in sandbox.pods:
        sandbox.stop(pod, kill=True)
    for pod in sandbox.pods:
        start_like_the_chart(sandbox, pod)
    return [(pod, doc) for pod, path in files for doc in documents if doc.startswith(path)]


def lacking(sandbox: Sandbox, written: list[tuple[str, str]], pod: str) -> list[str]:
    """Returns those of the documents from ``all_behind`` that a pod's files lack."""
    own = (path for owner, path in written if owner == pod)
    return [path for path in own if "_rev" not in sandbox.ask(pod, "GET", path)]


def resolve_node_names(sandbox: Sandbox, monkeypatch: pytest.MonkeyPatch, own_pod: str) -> int:
    """Lets a run reach the simulated nodes by their host names, and returns the port for that."""
    port = sandbox.address(own_pod)[1]
    for pod, node in sandbox.nodes.items():
        if server := SERVERS.get(sandbox.address(pod)):
            monkeypatch.setitem(SERVERS, (node.name.partition("@")[2], port), server)
    return port

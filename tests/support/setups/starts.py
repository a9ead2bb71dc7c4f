"""Starts pods as our chart does, with CouchDB in maintenance mode."""

from tests.support.setups.nodes import send_request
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

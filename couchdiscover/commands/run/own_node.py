"""What ``run`` in a pod does for that pod's node at the very end, even if it has timed out.

The normal decisions for the own node are in ``readiness.py``. This module makes the last requests:
it lets a verified member start during an outage of the Kubernetes API, and opens a node whose pod
becomes Ready after the timeout.
"""

import contextlib

from couchdiscover.cluster.observation import Observation
from couchdiscover.commands.run.readiness import OwnNode, OwnState, decide_readiness
from couchdiscover.commands.run.repair.apply import create_checksum_marker
from couchdiscover.commands.run.repair.apply.maintenance import try_to_open
from couchdiscover.commands.run.steps import RunStep
from couchdiscover.couch.answers import CouchFailure
from couchdiscover.couch.reader import NodeReader
from couchdiscover.couch.wire import Server
from couchdiscover.engine.session import Session
from couchdiscover.engine.verdicts import Done, Refuse, Wait
from couchdiscover.errors import CouchdiscoverError
from couchdiscover.observe.config import config_of
from couchdiscover.observe.observer import finds_rollback
from couchdiscover.observe.readers import Readers

OWN_NODE_SECONDS = 10.0
"""Extra time after the timeout, for the last requests to this pod's node."""


class LastRequests:
    """Talks to this pod's node after the loop has ended. Outside a pod, it does nothing."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self._reader: NodeReader | None = None
        """Set if ``_ask_node`` has reached the node, and CouchDB was not downgraded."""

    def decide_at_timeout(self, wait: Wait) -> Done[RunStep] | Refuse | None:
        """Decides whether the pod becomes Ready despite the timeout. None keeps the error."""
        # There is no observation if the Kubernetes API never responded.
        last_known = self._session.history.observation or self._ask_node()
        if last_known is None or self._session.discovery.own_pod is None:
            return None
        verdict = decide_readiness(last_known, timed_out=wait)
        if isinstance(verdict, Done):
            return verdict if self._open_node(last_known) else None
        return verdict if isinstance(verdict, Done | Refuse) else None

    def leave_checksum_marker(self) -> None:
        """Creates the marker that reveals a rollback, if Kubernetes has never responded.

        That happens even if the run fails. Normally it is a step (``repair/plan.py``), but a step
        needs an observation.
        """
        if self._reader is not None:
            self._session.warn(create_checksum_marker(self._reader))

    def _open_node(self, last_known: Observation | OwnNode) -> bool:
        """Opens this pod's node, and returns whether the mode in which it has started is over."""
        if isinstance(last_known, OwnNode):
            return self._reader is not None and try_to_open(self._reader)
        node = last_known.node(last_known.own_pod)
        if node is None or not node.awaits_opening:
            return True
        pool = self._session.observer.pool.with_deadline(OWN_NODE_SECONDS)
        return try_to_open(Readers(last_known, pool).of_pod(node.pod), node.uptime)

    def _ask_node(self) -> OwnNode | None:
        """Queries this pod's node directly, for when the Kubernetes API has never responded.

        Returns None if the node cannot be queried, for example because couchdiscover's own
        environment contains no credentials.
        """
        session, pod = self._session, self._session.discovery.locate_own_pod()
        if pod is None or not session.deadline.allows_waiting:
            return None
        with contextlib.suppress(CouchdiscoverError):  # give up, and return None
            pool = session.observer.pool.with_deadline(OWN_NODE_SECONDS)
            for address in pod.addresses:
                with contextlib.suppress(CouchFailure):  # a request failed: try the next address
                    reader = pool.reader(Server(pod.name, pod.host_name, address))
                    reader.greet()  # learns the version, which reveals a downgrade below
                    if finds_rollback(reader):
                        return OwnNode(pod.name, OwnState.ROLLED_BACK)
                    self._reader = reader
                    has_peers = len(reader.membership().members) > 1
                    # `run` writes the first volume marker only after it has verified the copies.
                    has_marker = reader.volume_history().volume_marker is not None
                    # A closed node cannot open `_users`, and so calls its setup unfinished.
                    is_closed = config_of(reader.config()).maintenance_owner.awaits_opening
                    is_finished = is_closed or reader.setup_state().finished
                    is_member = has_peers and has_marker and is_finished
                    return OwnNode(pod.name, OwnState.MEMBER if is_member else OwnState.UNVERIFIED)
        return None

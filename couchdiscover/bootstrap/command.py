"""Ties ``run`` and ``plan`` to the loop."""

import contextlib
from functools import partial

from msgspec.structs import replace

from couchdiscover.bootstrap.apply import apply_steps
from couchdiscover.bootstrap.plan import plan_statefulset
from couchdiscover.bootstrap.start import OwnNode, may_start
from couchdiscover.bootstrap.steps import BootstrapStep, SetSessionSecret, SyncSettings
from couchdiscover.cluster.observation import Observation
from couchdiscover.couch.answers import CouchFailure
from couchdiscover.couch.wire import Server
from couchdiscover.engine.loop import converge, inspect
from couchdiscover.engine.planner import Planner
from couchdiscover.engine.session import Session
from couchdiscover.engine.steps import Step
from couchdiscover.engine.verdicts import Done, Verdict, Wait
from couchdiscover.errors import CouchdiscoverError
from couchdiscover.net.deadline import Deadline

OWN_NODE_SECONDS = 10.0
"""Seconds for asking this pod's node if the Kubernetes API did not answer until the deadline."""


def run(session: Session) -> str:
    """Adds all nodes to the cluster, or only the node of this pod, and finishes the cluster."""
    if session.settings.dry_run:
        return inspect(session, Bootstrap(session))
    return converge(session, Bootstrap(session), partial(apply_steps, session))


class Bootstrap(Planner[BootstrapStep]):
    """Plans for the whole StatefulSet, or for this pod."""

    def announce(self, nodes: str, statefulset: str) -> str:
        pod = self.session.discovery.own_pod
        if self.session.settings.dry_run:
            return f"Planning the steps for {pod or nodes} of {statefulset}."
        if pod is not None:
            return f"Adding {pod} to the cluster of {statefulset}."
        return f"Forming a cluster of {nodes} from {statefulset}."

    def plan(self, observation: Observation) -> Verdict[BootstrapStep]:
        if observation.own_pod is None:
            return plan_statefulset(observation)
        return may_start(observation)

    def at_timeout(self, wait: Wait) -> Done[BootstrapStep] | None:
        if self.session.discovery.own_pod is None:
            return None
        seen = self.session.history.observation or self._ask_own_node()
        verdict = may_start(seen, timed_out=wait) if seen else None
        return verdict if isinstance(verdict, Done) else None

    def try_to_skip(self, step: Step) -> bool:
        """Turns ``--sync-settings`` off in a pod, which may start without the shared settings."""
        session = self.session
        if session.discovery.own_pod is None or not isinstance(
            step, SyncSettings | SetSessionSecret
        ):
            return False
        session.settings = replace(session.settings, sync_settings=False)
        return True

    def _ask_own_node(self) -> OwnNode | None:
        """Asks this pod's node without the Kubernetes API. None if that is not possible, for
        example without credentials in couchdiscover's own environment."""
        session, pod = self.session, self.session.discovery.locate_own_pod()
        if pod is None or not session.deadline.allows_waiting:
            return None
        with contextlib.suppress(CouchdiscoverError):
            deadline = Deadline(OWN_NODE_SECONDS, session.runtime.clock)
            pool = session.observer.pool.with_deadline(deadline)
            for address in pod.addresses:
                with contextlib.suppress(CouchFailure):
                    reader = pool.reader(Server(pod.name, pod.host_name, address))
                    has_peers = len(reader.membership().members) > 1
                    return OwnNode(pod.name, has_peers and reader.setup_state().finished)
        return None

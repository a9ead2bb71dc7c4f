"""Sets the replicas. This is the only change that couchdiscover makes in Kubernetes."""

from couchdiscover.commands.scale.plan import changed_meanwhile
from couchdiscover.commands.scale.steps import Change, SetReplicas
from couchdiscover.engine.session import Session
from couchdiscover.engine.steps import Outcome, StepResult
from couchdiscover.errors import NotReadyYet
from couchdiscover.kube.statefulset import StatefulSet


def try_permission(session: Session, statefulset: StatefulSet, change: Change) -> None:
    """Raises Denied now, and not after hours of draining. Changes nothing."""
    discovery = session.discovery
    discovery.kube.set_replicas(discovery.target.namespace, statefulset, change.new, dry_run=True)


def set_replicas(session: Session, step: SetReplicas) -> Outcome:
    """Sets the replicas, if they are still the old ones and this run still has its lease.

    After a failure, the loop observes and verifies again before the next try. Raises Incomplete if
    somebody else has scaled, Denied without the permission, and CouchFailure.
    """
    discovery, change = session.discovery, step.change
    try:
        statefulset = discovery.read_statefulset()
        if Change.of(statefulset, change.new) != change:
            raise changed_meanwhile(change)
        session.lock.confirm()
        discovery.kube.set_replicas(discovery.target.namespace, statefulset, change.new)
    except NotReadyYet as failure:
        return Outcome(step, StepResult.FAILED, str(failure))
    finally:
        session.forget_topology()
    return Outcome(step)

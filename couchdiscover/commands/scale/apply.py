"""Sets a StatefulSet's replicas, the only change that ``scale`` makes in Kubernetes."""

from couchdiscover.commands.scale.plan import changed_meanwhile
from couchdiscover.commands.scale.steps import Change, SetReplicas
from couchdiscover.engine.session import Session
from couchdiscover.engine.steps import Outcome, StepResult
from couchdiscover.errors import NotReadyYet
from couchdiscover.kube.statefulset import StatefulSet


def try_permission(session: Session, statefulset: StatefulSet, change: Change) -> None:
    """Tests the permission to scale with a dry run, to raise Denied before a long drain."""
    discovery = session.discovery
    discovery.kube.set_replicas(discovery.target.namespace, statefulset, change.new, dry_run=True)


def set_replicas(session: Session, step: SetReplicas) -> Outcome:
    """Sets the replicas, provided that they are unchanged and this run still holds its lock.

    A temporary failure in Kubernetes is returned as a failed outcome, so that the loop observes and
    verifies the cluster again before it retries. Raises Incomplete if somebody else has scaled the
    StatefulSet, and Denied if the permission is missing. The lock of a scale-down is stored in
    CouchDB, so checking it can raise CouchFailure.
    """
    discovery, change = session.discovery, step.change
    try:
        statefulset = discovery.read_statefulset()
        # The change comes out differently if the replicas or the first ordinal have been edited.
        if Change.of(statefulset, change.new) != change:
            raise changed_meanwhile(change)
        session.lock.confirm()
        discovery.kube.set_replicas(discovery.target.namespace, statefulset, change.new)
    except NotReadyYet as failure:
        return Outcome(step, StepResult.FAILED, str(failure))
    finally:
        # Even a request that seemed to fail may have changed the pods, so drop the cached list.
        session.forget_topology()
    return Outcome(step, StepResult.CHANGED)

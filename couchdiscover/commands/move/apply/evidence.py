"""Records on the nodes which PVCs a drain has emptied, so that ``volume prune`` can remove them.

After a scale-down, the cluster looks the same whether a pod was drained or removed unread, and the
log that tells the difference is soon gone. The hooks may not write to Kubernetes, so the evidence
goes into a local document on each node that stays.
"""

from collections.abc import Collection
from contextlib import suppress

from couchdiscover.cluster.observation import Observation
from couchdiscover.couch.failures import CouchFailure
from couchdiscover.couch.records import DrainedPvc, DrainRecord
from couchdiscover.couch.writer import NodeWriter
from couchdiscover.engine.session import Session
from couchdiscover.errors import NotReadyYet
from couchdiscover.kube.client import Forbidden


def record_drain(session: Session, pods: Collection[str]) -> list[str]:
    """Records that other nodes have all data of these pods, and returns their data PVCs.

    Call it right after the observation that has verified this. A failure is only a warning, because
    the drain is complete, and ``volume prune`` leaves a PVC without evidence alone. Nothing is
    recorded if we may not list PVCs, which no drain needs otherwise.
    """
    observation = session.history.observation
    if observation is None:
        return []
    pvcs = {pod: name for pod in pods if (name := observation.data_pvc(pod))}
    try:
        with suppress(Forbidden):
            if pvcs:
                _write_records(session, observation, pvcs)
    except (CouchFailure, NotReadyYet) as failure:
        session.warn([f"The drain was not recorded for `couchdiscover volume prune`: {failure}"])
    return [*pvcs.values()]


def _write_records(session: Session, observation: Observation, pvcs: dict[str, str]) -> None:
    """Adds the evidence to each record. ``pvcs`` maps the drained pods to their PVCs."""
    discovery = session.discovery
    present = discovery.kube.pvcs(discovery.target.namespace)
    uids = {pvc.metadata.name: pvc.metadata.uid for pvc in present}
    drained = {pvcs[node.pod]: node for node in observation.nodes if pvcs.get(node.pod) in uids}
    for pod in (node.pod for node in observation.nodes if drained and node.pod not in pvcs):
        writer = NodeWriter(session.readers(observation).of_pod(pod))
        evidence = {
            pvc: DrainedPvc(uids[pvc], node.name, writer.member_revision(node.name))
            for pvc, node in drained.items()
        }
        earlier = writer.drain_record()
        if (record := DrainRecord({**earlier.pvcs, **evidence})) != earlier:
            writer.put_drain_record(record)

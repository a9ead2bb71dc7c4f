"""The lines with which the log of ``run`` begins. Nothing here affects a decision.

```text
Checking StatefulSet default/couchdb (3 nodes).
Found 3 pods in StatefulSet default/couchdb and its Endpoints.
All 3 nodes answer.
Forming a new cluster of 3 nodes.
```
"""

from collections.abc import Sequence

from couchdiscover.cluster.observation import Observation
from couchdiscover.commands.run.steps import AddNode, EnableCluster, FinishCluster, RunStep
from couchdiscover.couch.answers import SetupState
from couchdiscover.engine.planner import Planner
from couchdiscover.kube.topology import Topology
from couchdiscover.output.listing import counted
from couchdiscover.output.log import LOGGER, introduce


class IntroducingPlanner(Planner[RunStep]):
    """The part of ``RunPlanner`` that writes these lines, each at most once."""

    _has_named_clusters = False
    _awaits_new_nodes = False  # no cluster was finished, and not all nodes have responded yet
    _has_enabled = False  # whether this run has tried to enable clustering on a node
    _has_said_forming = False

    def announce(self, nodes: str, statefulset: str) -> str:
        pod = self.session.discovery.own_pod
        if self.session.settings.dry_run:
            return f"Planning the steps for {pod or nodes} of {statefulset}."
        if pod is not None:
            return f"Checking {pod} of {statefulset}."
        return f"Checking {statefulset} ({nodes})."

    def describe_pods(self, topology: Topology) -> str:
        """Says how many expected pods have an address, or "" if Endpoints may omit some."""
        if topology.is_from_members or any(pod.may_be_unlisted for pod in topology.expected):
            return ""
        found = sum(bool(pod.addresses) for pod in topology.expected)
        expected = len(topology.expected)
        all_pods = counted(expected, "pod")
        pods = all_pods if found == expected else f"{found} of {all_pods}"
        statefulset = f"StatefulSet {topology.namespace}/{topology.statefulset}"
        return f"Found {pods} in {statefulset} and its Endpoints."

    def introduce_nodes(self, observation: Observation) -> None:
        """Logs the clusters that the run began with and, if none was finished, the new nodes."""
        if not self._has_named_clusters:  # only now: later, this run may have formed the cluster
            self._has_named_clusters = True
            self._awaits_new_nodes = not any(node.finished for node in observation.nodes)
            for cluster in observation.existing_clusters:
                kind = "a cluster" if cluster.finished else "an unfinished cluster"
                introduce(f"Found {kind} with {counted(len(cluster.names), 'member')}.")
        if self._awaits_new_nodes and (nodes := observation.nodes) and not observation.unavailable:
            self._awaits_new_nodes = False
            text = "The node answers" if len(nodes) == 1 else f"All {len(nodes)} nodes answer"
            if not self._has_enabled and all(node.state is SetupState.ENABLED for node in nodes):
                text += f", and {'is' if len(nodes) == 1 else 'are'} enabled for clustering already"
            introduce(f"{text}.")

    def introduce_steps(self, steps: Sequence[RunStep], observation: Observation) -> None:
        """Logs if these steps add nodes to a new cluster, or finish one.

        Earlier steps, such as enabling a node, prove nothing, because they also run while an
        unavailable pod could still have a cluster.
        """
        self._has_enabled |= any(isinstance(step, EnableCluster) for step in steps)
        joins = any(isinstance(step, AddNode | FinishCluster) for step in steps)
        if joins and not observation.existing_clusters and not self._has_said_forming:
            self._has_said_forming = True
            nodes = counted(len(observation.topology.expected), "node")
            LOGGER.info(f"Forming a new cluster of {nodes}.")

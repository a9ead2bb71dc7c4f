"""Finds databases and pods that do not serve clients."""

from couchdiscover.cluster.observation import Observation
from couchdiscover.couch.shards import is_replicator
from couchdiscover.diagnose import volumes
from couchdiscover.diagnose.finders import Subjects, find_pods, without_details


def replications_held(observation: Observation) -> Subjects:
    """Finds replicator databases that ``adopt --replications hold`` has left under old node names.

    The old names keep these databases unavailable, so that their replications do not start. If any
    other database also has old names, the adoption is incomplete, and nothing is reported here.
    """
    old_names = volumes.pods_by_old_name(observation).keys()
    databases = observation.maps.where(lambda layout: layout.names & old_names)
    # `adopt` has been here if it has recorded earlier names in a volume marker, which is our local
    # document on each volume.
    adopted = any(node.volume_marker and node.volume_marker.was for node in observation.nodes)
    return without_details(databases) if adopted and all(map(is_replicator, databases)) else {}


def databases_unavailable(observation: Observation) -> Subjects:
    """Finds required databases that cannot be opened: system databases and ``--ensure-db``."""
    if all(node.is_in_maintenance for node in observation.nodes):
        return {}  # the maintenance mode is the cause, and has its own problem
    nodes = observation.target_nodes
    databases = {name for node in nodes for name in node.unopenable}
    # CouchDB's `/_cluster_setup` (`state`) stops saying "finished" when the node cannot open one of
    # the two system databases, while `node.finished` stays true as long as it has their shard maps.
    # CouchDB does not say which database it is, so we report both.
    lacks_system_database = any(node.finished and not node.state.finished for node in nodes)
    if lacks_system_database and not replications_held(observation):
        databases |= {"_users", "_replicator"}
    return without_details(databases)


def probe_refused(observation: Observation) -> Subjects:
    """Finds pods whose readiness probe gets 401, because ``/_up`` requires a login.

    Such a pod can still be Ready, because Kubernetes reacts only after several failed probes.
    """
    is_anonymous = observation.topology.probes_anonymously
    return find_pods(observation, lambda node: is_anonymous and node.config.up_needs_login)


def pod_not_ready(observation: Observation) -> Subjects:
    """Finds pods with a healthy node that are not Ready, or whose readiness probe gets 401."""
    unready = observation.topology.unready_pods.union(probe_refused(observation))
    return find_pods(observation, lambda node: node.pod in unready and node.up == "ok")

"""Finds separate clusters, and members that no pod explains.

CouchDB keeps a member in ``_nodes`` until somebody deletes it, and places copies of new databases
there even if that node no longer exists
(``Behaviour.PLACES_COPIES_ON_ABSENT_MEMBERS``). A member that matches no pod of
the StatefulSet can therefore be anything from harmless to dangerous. We distinguish:

  member without a pod
  |- EXTERNAL: some node is connected to it, so it is running elsewhere
  |- removable: a known leftover without shard copies, which ``run`` removes, so not a problem
  ``- ABSENT: any other member to which no node is connected
     |- UNKNOWN: the cluster setup has not been finished yet
     ``- STALE: the cluster setup has been finished
        `- SCALED AWAY: its name is that of a pod of this StatefulSet, with an ordinal
           that is no longer expected

For example, scaling a working cluster from 5 pods to 3 without a drain leaves couchdb-3 and
couchdb-4 absent, stale and scaled away, and scaling back up brings them back. A member in another
StatefulSet is external while it runs. Once it stops, it is stale but not scaled away, because
scaling this StatefulSet cannot bring it back. A misspelled host in the seed list of a new cluster
is unknown, which blocks the setup so that no database gets copies there.
"""

import re
from collections import Counter
from collections.abc import Iterable, Mapping

from couchdiscover.cluster.nodes import (
    UUID,
    host_of,
)
from couchdiscover.cluster.observation import Observation
from couchdiscover.couch.shards import NodeNames
from couchdiscover.diagnose import volumes
from couchdiscover.diagnose.finders import Subjects, joined_nodes, without_details
from couchdiscover.diagnose.finders.renamed import renamed_pods
from couchdiscover.diagnose.finders.storage import storage_not_persistent
from couchdiscover.diagnose.identity import compare_settings
from couchdiscover.output.listing import counted, join_names
from couchdiscover.settings import ClusterState


def two_clusters(observation: Observation) -> Subjects:
    """Finds pods that belong to separate clusters, which could hide documents if they were joined.

    There are two signs of this:

    1. The member lists form separate groups. We then return the first pod of each group. A group
       that consists only of ``renamed_pods`` is ignored, because it merely looks separate.
    2. Otherwise, a node already shares a cluster with other nodes, but has different databases
       under the same names. We then return that node's pod.
    """
    renamed = renamed_pods(observation).keys()
    clusters = [
        cluster
        for cluster in observation.existing_clusters
        if any(node.pod not in renamed for node in cluster.nodes)
    ]
    if len(clusters) > 1:
        return {cluster.nodes[0].pod: f"members: {len(cluster.names)}" for cluster in clusters}
    # A conflicting node that is still on its own is reported by `databases_diverged` instead.
    linked = _linked_pods(observation)
    return {pod: text for pod, text in _join_conflicts(observation).items() if pod in linked}


def _linked_pods(observation: Observation) -> list[str]:
    """Returns the pods whose nodes share a cluster with another node."""
    return [node.pod for node in observation.nodes if len(observation.cluster_of(node).names) > 1]


def databases_diverged(observation: Observation) -> Subjects:
    """Finds pods whose joining would hide or delete databases, unless ``two_clusters`` applies."""
    return {} if two_clusters(observation) else _join_conflicts(observation)


def _join_conflicts(observation: Observation) -> Subjects:
    """Returns the pods that cannot safely join, each with the reason.

    ``renamed_pods`` are left out, because a more lenient comparison covers restored volumes
    (``Observation.volume_conflicts``).
    """
    renamed = renamed_pods(observation)
    return {pod: text for pod, text in observation.join_conflicts.items() if pod not in renamed}


def members_stale(observation: Observation) -> Subjects:
    """Finds the absent members (no pod, not connected) of a cluster whose setup is finished."""
    is_finished = any(node.finished for node in observation.nodes)
    return without_details(_absent_members(observation)) if is_finished else {}


def members_unknown(observation: Observation) -> Subjects:
    """Finds the absent members (no pod, not connected) of a cluster whose setup is not finished.

    Names that the volumes had before a rename are left out, because ``adopt`` removes them.
    """
    old_names = volumes.names_before_adoption(observation)
    old_names = old_names.union(volumes.pods_by_old_name(observation))
    return without_details(_absent_members(observation) - {*members_stale(observation), *old_names})


def members_scaled_away(observation: Observation) -> Subjects:
    """Finds the stale members whose pods a scale-down of this StatefulSet has removed.

    A name with the ordinal of an expected pod is left out, because it is an old name of that pod.
    """
    expected = {pod.ordinal for pod in observation.topology.expected}
    ordinals = former_ordinals(observation, members_stale(observation))
    return without_details(name for name, ordinal in ordinals.items() if ordinal not in expected)


def members_scaled_away_with_data(observation: Observation) -> Subjects:
    """Like ``members_scaled_away``, but only if some database has become unreadable."""
    members = members_scaled_away(observation)
    return members if members and _count_databases_without_range(observation) else {}


def _count_databases_without_range(observation: Observation) -> int:
    """Counts databases with a range whose nodes all lack a pod and are not connected."""
    maybe_running = observation.names_in_use
    return len(observation.maps.where(lambda layout: layout.min_copies(maybe_running) == 0))


def how_to_restore_unreadable(observation: Observation) -> str:
    """Returns a text that says how many databases are unreadable, and how to restore their pods."""
    databases = counted(_count_databases_without_range(observation), "database")
    return f"{databases} cannot be read. {way_back(observation)}"


def how_to_restore_volumes(observation: Observation) -> str:
    """Returns advice on bringing back the volumes that hold the missing parts of databases."""
    # If a missing volume has an ordinal outside the StatefulSet's range, scaling must come first.
    if _missing_ordinals(observation) - {pod.ordinal for pod in observation.topology.expected}:
        return f"{way_back(observation)}, then run this command again"
    return (
        "Start the pods that have the missing volumes, then run `couchdiscover adopt`. If a "
        "database is newer than the restore, see docs/reference/problems.md#shards_lost"
    )


def way_back(observation: Observation) -> str:
    """Returns advice on changing the StatefulSet so that it recreates all missing pods at once.

    For example, with pods 0 to 2 and the stale member couchdb-4: "Scale back to 5 replicas".
    """
    present = [pod.ordinal for pod in observation.topology.expected] or [0]
    ordinals = [*present, *_missing_ordinals(observation)]
    replicas = max(ordinals) - min(ordinals) + 1
    # More replicas only add higher ordinals, so a lower one needs an earlier start.
    if min(ordinals) < min(present):
        return f"Set ordinals.start: {min(ordinals)} and replicas: {replicas}"
    # `scale --remove-unread` ignores a pod that is down, although the StatefulSet still has it.
    if replicas <= (observation.topology.replicas or 0):
        return "Start the missing pods"
    return f"Scale back to {replicas} replicas"


def _missing_ordinals(observation: Observation) -> set[int]:
    """Returns the ordinals of stale members, and of former members that shard maps still list."""
    names = {*members_stale(observation), *observation.dead_names}
    return set(former_ordinals(observation, names).values())


def former_ordinals(observation: Observation, names: Iterable[str]) -> Mapping[str, int]:
    """Returns the ordinal of each node name that has the form of a pod of this StatefulSet.

    For example, couchdb@couchdb-3.couchdb.default.svc has ordinal 3. The StatefulSet and the
    namespace must match, while the Service and the cluster domain may differ.
    """
    topology = observation.topology
    statefulset, namespace = re.escape(topology.statefulset), re.escape(topology.namespace)
    pattern = rf"{statefulset}-([0-9]+)\.[\w-]+\.{namespace}\.svc(\..+)?"
    matches = {name: re.fullmatch(pattern, host_of(name)) for name in names}
    return {name: int(match[1]) for name, match in matches.items() if match}


def _absent_members(observation: Observation) -> NodeNames:
    """Returns the members that have no pod and are not connected, except those ``run`` removes."""
    return observation.members_without_pod - observation.connected - observation.removable_members


def settings_differ(observation: Observation) -> Subjects:
    """Finds members whose shared settings, such as the session secret, need to be repaired.

    A node that has not joined yet is left out. A pod also leaves out the UUID of a peer that is not
    Ready, because a new node generates its own, which the run in its pod is about to replace.
    """
    own_pod = observation.own_pod
    starting = observation.topology.unready_pods - {own_pod} if own_pod else frozenset()
    settings = {
        repair.pod: ", ".join(repair.keys)
        for repair in compare_settings(observation).repairs
        if not (repair.pod in starting and repair.keys == (UUID,))
    }
    return {pod: settings[pod] for pod in _linked_pods(observation) if pod in settings}


def configuration_differs(observation: Observation) -> Subjects:
    """Finds settings and features that differ between members with the same CouchDB version.

    The detail lists the pods that deviate from the most common value. Nothing is reported during a
    rollout, when differences are expected.
    """
    subjects = dict[str, str]()
    members = [] if observation.topology.rollout else joined_nodes(observation)
    for version in {node.version for node in members}:
        nodes = [node for node in members if node.version == version]
        features = {
            node.pod: {f"feature {name}": "" for name in node.features}
            for node in nodes
            if node.features is not None
        }
        subjects |= _differences({node.pod: node.config.common for node in nodes})
        subjects |= _differences(features)
    return subjects


def _differences(by_pod: Mapping[str, Mapping[str, str]]) -> Subjects:
    """Returns the keys whose values differ, each with the pods that lack the most common value."""
    subjects = {}
    for key in sorted({key for values in by_pod.values() for key in values}):
        values = {pod: by_pod[pod].get(key) for pod in by_pod}
        ((usual, _),) = Counter(values.values()).most_common(1)
        if pods := [pod for pod in values if values[pod] != usual]:
            subjects[key] = join_names(pods, shown=2)
    return subjects


def members_external(observation: Observation) -> Subjects:
    """Finds members that have no pod in this StatefulSet, but are connected, and so run elsewhere.

    Nodes that run on clones of this cluster's volumes are left out, because they are reported as
    ``volume_duplicated``.
    """
    members = observation.members_without_pod & observation.connected
    return without_details(members - {*volumes.duplicated_volumes(observation).originals.values()})


def volumes_empty(observation: Observation) -> Subjects:
    """Returns all pods if there should be a cluster, but no node has one.

    There should be one with ``--cluster-state existing``, or on the persistent volumes of an old
    StatefulSet, unless ``--start-alone`` says otherwise.
    Reports nothing while a node is unavailable, because that node could have the cluster.
    """
    exists = any(
        node.finished or (node.is_standalone and node.has_databases) for node in observation.nodes
    )
    policy = observation.policy
    is_lost = observation.volumes_may_be_lost and not storage_not_persistent(observation)
    is_due = policy.cluster_state is ClusterState.EXISTING or (is_lost and not policy.start_alone)
    if not is_due or exists or observation.unavailable:
        return {}
    return without_details(node.pod for node in observation.nodes)

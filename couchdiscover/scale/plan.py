"""What ``scale`` decides by itself. The rest is up to the commands that it combines. Pure."""

import re
from collections.abc import Collection, Mapping, Sequence
from typing import Never

from msgspec.structs import replace

from couchdiscover.cluster.checksums import reads_only_md5, writes_xxhash
from couchdiscover.cluster.finders import former_ordinals, release_rolled_back
from couchdiscover.cluster.nodes import release_of
from couchdiscover.cluster.observation import Observation
from couchdiscover.cluster.problems import FoundProblem, Role, find_problems
from couchdiscover.engine.verdicts import (
    Apply,
    Confirm,
    Done,
    Refuse,
    Remaining,
    Unit,
    Verdict,
    Wait,
    refusal,
    unconfirmed,
)
from couchdiscover.errors import Incomplete, Unsafe
from couchdiscover.kube.objects import Claim
from couchdiscover.kube.statefulset import StatefulSet
from couchdiscover.kube.topology import Topology
from couchdiscover.move.plan import has_moves
from couchdiscover.move.steps import CordonNode, MoveStep
from couchdiscover.output.listing import join_names
from couchdiscover.scale.steps import Change
from couchdiscover.settings import ClusterState

SAFE_PROBE = "couchdiscover/ready-only-as-member"
"""An annotation of the StatefulSet. With "true", its pods are not Ready before they are members."""

ABSENT_MEMBERS = frozenset({"members_unknown", "members_stale"})
"""Problems that a change of the replicas, or of the seed list with it, can end."""

ENDED_BY_REBALANCE = frozenset({"nodes_empty", "copies_too_few", "moves_unfinished"})
"""Problems that need no warning if a rebalance follows."""

# --- both directions ---


def changed_meanwhile(change: Change) -> Incomplete:
    """Returns the error for replicas or ordinals that this run has not expected."""
    return Incomplete(
        f"Stopped, because somebody else has scaled StatefulSet {change.statefulset} meanwhile. "
        "Run `couchdiscover check`, then repeat this command if it is still needed."
    )


def has_replicas(topology: Topology, change: Change, replicas: int) -> bool:
    """Whether the StatefulSet has this many replicas, and the ordinals of the change."""
    first = f"{change.statefulset}-{change.start}" if replicas else None
    return (topology.replicas, topology.first) == (replicas, first)


def refuse_danger(
    observation: Observation, problems: Sequence[FoundProblem]
) -> Confirm | Refuse | None:
    """Refuses what ``run`` would refuse afterwards, before any pod is added or removed."""
    lasting = [problem for problem in problems if problem.key not in ABSENT_MEMBERS]
    return refusal(observation, lasting)


def wait_for_departures(observation: Observation) -> Wait | None:
    """Waits until the pods of a scale-down are gone, and the other nodes have noticed."""
    topology = observation.topology
    connected = former_ordinals(
        observation, observation.members_without_pod & observation.connected
    )
    pods = {*topology.leaving, *(f"{topology.statefulset}-{n}" for n in connected.values())}
    left = max(len(pods), (topology.created_pods or 0) - (topology.replicas or 0))
    if not left:
        return None
    return Wait(
        dict.fromkeys(sorted(pods), "to be deleted"),
        reason="Kubernetes has not deleted all pods of the scale-down yet.",
        remaining=Remaining(left, Unit.NODES),
    )


# --- up ---


def wait_for_a_node(observation: Observation) -> Wait | None:
    """Waits until a node answers. Otherwise this run could add pods, but not join them."""
    if observation.nodes or not observation.unavailable:
        return None
    return Wait({pod: node.message for pod, node in observation.unavailable.items()})


def has_safe_probe(statefulset: StatefulSet) -> bool:
    """Whether a pod with an old volume gets no clients before its node is a member."""
    return statefulset.metadata.annotations.get(SAFE_PROBE) == "true"


def judge_old_claims(
    observation: Observation, change: Change, statefulset: StatefulSet, claims: Sequence[Claim]
) -> Wait | Refuse | None:
    """Refuses to start former members with their old volumes. Until such a node joins, it answers
    from the shard maps of its last day, and accepts writes that the cluster never gets.

    Members keep their claims: they were removed without a drain, or the cluster still knows them.
    """
    members = former_ordinals(observation, observation.listed).values()
    names = {
        name
        for ordinal in change.ordinals
        if ordinal not in members
        for name in statefulset.claims_of(ordinal)
    }
    old = [claim for claim in claims if claim.metadata.name in names]
    if staying := [claim.metadata.name for claim in old if not claim.is_being_deleted]:
        # Without a node, nothing is known about the members: these claims could be all there is.
        fix = (
            "If these pods were drained, delete the claims. Otherwise keep"
            if change.old
            else "Keep"
        )
        return Refuse(
            Unsafe(
                f"New pods would start with old volumes: {join_names(staying, shown=3)}. Writes "
                f"to them could be lost until they have joined. {fix} clients away, and use "
                "--reuse-claims."
            )
        )
    if going := [claim.metadata.name for claim in old]:
        return Wait(reason=f"Kubernetes has not deleted these claims yet: {join_names(going)}.")
    return None


# --- down ---


def _knows_all_members(observation: Observation, change: Change) -> bool:
    """Whether the nodes that stay have answered, and would know of a pod that has ever joined.

    Nodes without a cluster could have lost their volumes, unless the StatefulSet is new.
    """
    if not observation.unavailable:
        return True
    is_new = observation.policy.cluster_state is ClusterState.AUTO
    is_new &= not observation.volumes_may_be_lost
    has_cluster = any(node.finished for node in observation.nodes)
    return observation.unavailable.keys() <= set(change.pods) and (has_cluster or is_new)


def find_strangers(observation: Observation, change: Change) -> list[str]:
    """Returns the pods to remove that have never joined: no other node knows them."""
    known = observation.listed | observation.named.keys()
    if not _knows_all_members(observation, change) or not known <= observation.pods.keys():
        return []
    alone = [
        node.pod
        for node in observation.nodes
        if observation.cluster_of(node).names == {node.name} and not node.files.sharded
        if node.name not in observation.named
    ]
    silent = observation.unavailable.keys() - {observation.pods[name] for name in known}
    return [pod for pod in change.pods if pod in alone or pod in silent]


def plan_without_drain(observation: Observation, change: Change) -> Verdict[MoveStep] | None:
    """Only keeps new databases off the members to remove, if none of them has ever had data. A seed
    list makes members even of pods that never start. Returns None if a drain is needed."""
    leaving = {name: pod for name, pod in observation.pods.items() if pod in change.pods}
    staying = observation.names - leaving.keys()
    is_empty = (
        _knows_all_members(observation, change)
        and observation.listed <= staying | leaving.keys()
        and observation.named.keys() <= staying
        and not has_moves(observation)
        and all(_has_no_files(observation, name, pod) for name, pod in leaving.items())
    )
    if not is_empty:
        return None
    return (
        cordon_members(observation, leaving)
        # A database could just have been created on one of them.
        or unconfirmed(observation, change.pods)
        or Done("No data has to move.")
    )


def cordon_members(observation: Observation, pods: Mapping[str, str]) -> Verdict[MoveStep] | None:
    """Keeps new databases off these members, which need not run. ``pods`` is by node name."""
    editor = min(observation.nodes, key=lambda node: node.name)
    if names := sorted(name for name in pods if not editor.knows_as_leaving(name)):
        return Apply([CordonNode(pods[name], name) for name in names])
    if unsettled := [pod for name, pod in pods.items() if name not in observation.leaving]:
        return Wait(dict.fromkeys(unsettled, "to have the same drain status on all nodes"))
    return None


def _has_no_files(observation: Observation, name: str, pod: str) -> bool:
    """A member that does not answer could have writes in old files, unless it has never run."""
    if node := observation.node(pod):
        return not node.files.sharded
    was_seen = any(node.marker and name in node.marker.seen for node in observation.nodes)
    return pod in observation.unavailable and name not in observation.connected and not was_seen


def silent_members(observation: Observation, change: Change) -> dict[str, str]:
    """Returns the pods to remove whose nodes are members and do not run, by node name."""
    if not _knows_all_members(observation, change):
        return {}
    return {
        name: pod
        for name, pod in observation.pods.items()
        if pod in change.pods and pod in observation.unavailable
        if name not in observation.connected
    }


def without_volume(change: Change, statefulset: StatefulSet, claims: Sequence[Claim]) -> set[str]:
    """Returns the pods to remove that certainly have no data, because they have no volume."""
    in_use = {claim.metadata.name for claim in claims if not claim.is_empty}
    return {
        pod
        for pod, ordinal in zip(change.pods, change.ordinals, strict=True)
        if (names := statefulset.claims_of(ordinal)) and in_use.isdisjoint(names)
    }


def without_members(observation: Observation, names: Collection[str]) -> Observation:
    """Returns the observation as if these members were removed. A drain then takes them out of the
    shard maps, like any dead node whose ranges other nodes have."""
    if not names:
        return observation
    nodes = tuple(replace(node, members=node.members - {*names}) for node in observation.nodes)
    return replace(observation, nodes=nodes)


def lacks_copies(observation: Observation) -> bool:
    """Whether a range has fewer copies than a rebalance would give it."""
    wanted = min(len(observation.nodes), observation.nodes[0].config.copies)
    return bool(observation.maps.where(lambda layout: layout.count_copies(layout.names) < wanted))


def with_advice(verdict: Verdict[MoveStep], change: Change) -> Verdict[MoveStep]:
    """Says why a pod that is about to go must run first. Repeating the command does not help."""
    if isinstance(verdict, Wait) and verdict.pods and verdict.pods.keys() <= set(change.pods):
        return replace(verdict, advice="Make sure that these pods run: they could have data.")
    return verdict


def refuse_orphans(statefulset: str, replicas: int, claims: Sequence[Claim]) -> Unsafe | None:
    """Refuses to create a StatefulSet again with fewer pods than have claims. After `kubectl delete
    --cascade=orphan`, it would adopt the other pods, and remove them without a drain."""
    pattern = re.compile(rf".+-{re.escape(statefulset)}-([0-9]+)")
    pods = {match[1] for claim in claims if (match := pattern.fullmatch(claim.metadata.name))}
    if len(pods) <= replicas:
        return None
    return Unsafe(
        f"StatefulSet {statefulset} does not exist, but {len(pods)} of its pods have claims. With "
        f"{replicas} replicas, their data could be lost. Use {len(pods)} replicas first."
    )


# --- another release of CouchDB ---


def is_rollback(image: str, version: str) -> bool:
    """Whether the coming ``version`` cannot read what the present ``image`` could have written."""
    tag = re.search(r":([^:/]+)$", image.partition("@")[0])
    return _reads_only_md5(version) and not (tag and _reads_only_md5(tag[1]))


def _reads_only_md5(tag: str) -> bool:
    """The tag "3" means the newest release."""
    return release_of(tag) != (3,) and reads_only_md5(tag)


def judge_rollback(observation: Observation, version: str) -> Verdict[Never]:
    """Accepts a release that reads only MD5 checksums if no volume has other ones."""
    at_risk = [*release_rolled_back(observation)] + [
        node.pod
        for node in observation.nodes
        if node.has_checksum_marker or writes_xxhash(node.version, node.config.xxhash)
    ]
    if at_risk:
        text = (
            f"CouchDB {version} cannot read what a newer release wrote on these pods: "
            f"{join_names(at_risk)}. Going back would hide documents. Keep the present image, and "
            "read docs/upgrades.md."
        )
        return Refuse(Unsafe(text, "release_rolled_back"))
    if refused := refuse_danger(observation, find_problems(observation, Role.CHECK)):
        return refused
    unknown = [*observation.unavailable, *(n.pod for n in observation.nodes if not n.release)]
    if unknown or not observation.nodes:
        text = (
            f"Cannot tell whether CouchDB {version} can read the volumes of these pods: "
            f"{join_names(unknown) or 'all'}. Start them. If no newer release has run there, skip "
            "this hook with Helm's option --no-hooks, and keep the replicas."
        )
        return unconfirmed(observation, unknown) or Refuse(Unsafe(text, "release_rolled_back"))
    return Done(f"CouchDB {version} can read all volumes.")

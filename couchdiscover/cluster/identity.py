"""Compares the settings that all members must share: the administrators' password hashes, the UUID
and the session secret. Decides which node gets which value if they differ. Pure.

They differ after every restart of a container of the official image: the password hash is new, and
the UUID and the secret are missing or come from the environment. So a difference never stops a
command. A secret from the environment is what the user wants, and is never overwritten.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from functools import lru_cache

from msgspec import Struct
from msgspec.structs import replace

from couchdiscover.cluster.nodes import SECRET, Node
from couchdiscover.cluster.observation import Observation

TIE_SECONDS = 3.0
"""Nodes whose uptimes differ by less than this count as equally old, so that pods that start
together decide alike. In a rolling restart, two pods started 7 s apart (Kubernetes 1.34)."""


class Repair(Struct, frozen=True, order=True):
    """The node of ``pod`` gets the settings ``keys`` (section/key) from the node of ``source``.
    ``agreed`` is false if no majority has these values."""

    pod: str
    source: str
    keys: tuple[str, ...]
    agreed: bool = True


class SettingsDifferences(Struct, frozen=True):
    """The differences between the nodes.

    ``intended`` has all pods if their secrets come from the environment and differ.
    ``rare_administrators`` has administrators that most nodes lack, perhaps because they were
    deleted there, each with the pods that have them. ``secretless`` is true if no node has a
    secret. Hashes of different schemes are not compared: a node would take an unknown one for a
    plain password.
    """

    repairs: tuple[Repair, ...] = ()
    intended: tuple[str, ...] = ()
    rare_administrators: Mapping[str, tuple[str, ...]] = {}
    secretless: bool = False


@lru_cache(2)
def compare_settings(observation: Observation) -> SettingsDifferences:
    """Compares the members of a finished cluster, setting by setting. Before a cluster is finished,
    there is nothing to compare: finishing it gives all members the same values."""
    nodes = observation.joined_nodes
    if len(nodes) < 2 or not any(node.finished for node in nodes):
        return SettingsDifferences()
    secrets = {node.pod: node.config.identity.get(SECRET) for node in nodes}
    from_environment = observation.topology.secret_intended
    preferred_source = observation.policy.sync_settings_from
    rare_administrators: dict[str, tuple[str, ...]] = {}
    repairs: dict[Repair, list[str]] = {}
    for key in sorted({key for node in nodes for key in node.config.identity}):
        if key == SECRET and from_environment:
            continue
        for group in _groups_by_scheme(nodes, key):
            voters = [node for node in group if node.name in observation.prior] or group
            if preferred_source is None and _is_rare_administrator(voters, key):
                rare_administrators[key.partition("/")[2]] = tuple(
                    node.pod for node in group if key in node.config.identity
                )
                continue
            source = _agreed_source(voters, key, preferred_source)
            agreed = source is not None
            if source is None and preferred_source is None:
                source = _longest_running(voters, key)
            if source is None:
                continue
            value = source.config.identity[key]
            for node in group:
                if node.config.identity.get(key) != value:
                    repairs.setdefault(Repair(node.pod, source.pod, (), agreed), []).append(key)
    return SettingsDifferences(
        tuple(replace(repair, keys=tuple(repairs[repair])) for repair in sorted(repairs)),
        tuple(secrets) if from_environment and len(set(secrets.values())) > 1 else (),
        rare_administrators,
        not any(secrets.values()),
    )


def _groups_by_scheme(nodes: Sequence[Node], key: str) -> Iterable[list[Node]]:
    """Returns groups of nodes that can take this setting from each other.

    Only the schemes of password hashes matter. If a node does not have this administrator, the
    scheme of its other hashes counts.
    """
    if not key.startswith("admins/"):
        return [[*nodes]]
    groups = defaultdict[str, list[Node]](list)
    for node in nodes:
        hashes = node.config.hashes
        scheme, _, _ = (hashes.get(key) or next(iter(hashes.values()), "")).partition(" ")
        groups[scheme].append(node)
    return groups.values()


def _agreed_source(voters: Sequence[Node], key: str, preferred_source: str | None) -> Node | None:
    """Returns the node that the user named, or else one whose value more than half of the voters
    have. None if there is no such node with this setting."""
    candidates = [node for node in voters if key in node.config.identity]
    if preferred_source is not None:
        return next((node for node in candidates if node.pod == preferred_source), None)
    votes = Counter(node.config.identity[key] for node in candidates)
    winners = (node for node in candidates if 2 * votes[node.config.identity[key]] > len(voters))
    return next(winners, None)


def _longest_running(voters: Sequence[Node], key: str) -> Node | None:
    """Returns the longest-running node with this setting: among equally old ones, the first."""
    candidates = [node for node in voters if key in node.config.identity]
    longest = max((node.uptime for node in candidates), default=0.0)
    return next((node for node in candidates if longest - node.uptime < TIE_SECONDS), None)


def _is_rare_administrator(voters: Sequence[Node], key: str) -> bool:
    """Whether most nodes lack this administrator. If exactly half of them do, uptimes decide: a
    node that was not restarted since has not lost the administrator, so it was deleted there."""
    if not key.startswith("admins/"):
        return False
    having = [node.uptime for node in voters if key in node.config.identity]
    lacking = [node.uptime for node in voters if key not in node.config.identity]
    if len(having) != len(lacking):
        return len(having) < len(lacking)
    return max(having) - max(lacking) < TIE_SECONDS

"""Compares the settings that all members must share: the administrators' password hashes, the UUID
and the session secret. Decides which node gets which value if they differ. Pure.

They differ after every restart of a container of the official image: the password hash is new, and
the UUID and the secret are missing or come from the environment. So a difference never stops a
command. A secret from the environment is what the user wants, and is never overwritten.

Two hashes do not show whether the passwords differ, or which one is newer. So only the hash of
couchdiscover's own password is copied, unless the user names a source.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from functools import lru_cache

from msgspec import Struct
from msgspec.structs import replace

from couchdiscover.cluster.nodes import SECRET, UUID, Node
from couchdiscover.cluster.observation import Observation
from couchdiscover.output.listing import join_names

TIE_SECONDS = 3.0
"""Nodes whose uptimes differ by less than this count as equally old, so that pods that start
together decide alike. In a rolling restart, two pods started 7 s apart (Kubernetes 1.34)."""

ESTABLISHED_SECONDS = 3600.0
"""If only one node has a UUID, and has run for so long, its UUID wins over that of the volume
markers: the user could have set it, and replications use it by now."""

READS_ALL_HASHES = (3, 4)
"""The first release that knows all schemes of password hashes."""

LOCAL_SETTINGS = "/opt/couchdb/etc/local.d"
"""The folder in which the official image saves changed settings, and a generated UUID."""


class Repair(Struct, frozen=True, order=True):
    """The node of ``pod`` gets the settings ``keys`` (section/key) from the node of ``source``.
    ``agreed`` is false if no majority has these values."""

    pod: str
    source: str
    keys: tuple[str, ...]
    agreed: bool = True


class SettingsDifferences(Struct, frozen=True):
    """The differences between the nodes.

    ``intended`` has all pods if their secrets come from the environment and differ. ``secretless``
    is true if no node has a secret. ``without_uuid`` are the pods that need the UUID of the volume
    markers, because no node has it any more. Hashes of different schemes are not compared: a node
    would take an unknown one for a plain password.
    """

    repairs: tuple[Repair, ...] = ()
    intended: tuple[str, ...] = ()
    secretless: bool = False
    without_uuid: tuple[str, ...] = ()


@lru_cache(2)
def compare_settings(observation: Observation) -> SettingsDifferences:
    """Compares the members of a finished cluster, setting by setting. Before a cluster is finished,
    there is nothing to compare: finishing it gives all members the same values."""
    nodes = observation.joined_nodes
    if not any(node.finished for node in nodes):
        return SettingsDifferences()
    secrets = {node.pod: node.config.identity.get(SECRET) for node in nodes}
    from_environment = observation.topology.secret_intended
    is_uuid_lost = _needs_kept_uuid(observation) and not _node_with_kept_uuid(observation)
    keys = _shared_keys(observation)
    if is_uuid_lost:
        keys.remove(UUID)  # no node can give it
    keys_by_repair: dict[Repair, list[str]] = {}
    for key in sorted(keys):
        for group in _groups_that_share(observation, key):
            for repair in _repairs(observation, group, key):
                keys_by_repair.setdefault(repair, []).append(key)
    secrets_differ = len(set(secrets.values())) > 1
    return SettingsDifferences(
        repairs=tuple(
            replace(repair, keys=tuple(keys_by_repair[repair])) for repair in sorted(keys_by_repair)
        ),
        intended=tuple(secrets) if from_environment and secrets_differ else (),
        secretless=len(nodes) > 1 and not any(secrets.values()),
        without_uuid=tuple(node.pod for node in nodes) if is_uuid_lost else (),
    )


def _shared_keys(observation: Observation) -> set[str]:
    """Returns the settings (section/key) that may be copied from one member to another."""
    keys = {UUID, f"admins/{observation.user}"}
    if not observation.topology.secret_intended:
        keys.add(SECRET)
    if observation.policy.sync_settings_from is not None:
        keys.update(key for node in observation.joined_nodes for key in node.config.hashes)
    return keys


def _groups_that_share(observation: Observation, key: str) -> Iterable[Sequence[Node]]:
    """Returns groups of nodes that can take a setting from each other.

    A password hash only goes to nodes with the same scheme, unless the user has named a source and
    all nodes know all schemes.
    """
    nodes = observation.joined_nodes
    if not key.startswith("admins/"):
        return [nodes]
    sharing = _with_present_credentials(nodes)
    has_named_source = observation.policy.sync_settings_from is not None
    if has_named_source and all(node.release >= READS_ALL_HASHES for node in nodes):
        return [sharing]
    return _groups_by_scheme(sharing, key)


def _with_present_credentials(nodes: Iterable[Node]) -> list[Node]:
    """A node with the former credentials neither gives nor gets a hash: only its restart changes
    it."""
    return [node for node in nodes if not node.has_former_credentials]


def _repairs(observation: Observation, group: Sequence[Node], key: str) -> list[Repair]:
    """Returns which nodes of a group get a setting from which node, without ``keys``."""
    members = _prior_members(observation, group)
    if not any(key in node.config.identity for node in members):
        members = group  # only nodes that join have a value
    preferred_source = observation.policy.sync_settings_from
    lacking = {node.pod for node in group if key not in node.config.identity}
    if key == UUID and preferred_source in lacking:
        preferred_source = None
    source = _agreed_source(members, key, preferred_source)
    if key == UUID and _needs_kept_uuid(observation):
        source = _node_with_kept_uuid(observation)
    agreed = source is not None
    if source is None and preferred_source is None:
        source = _longest_running(members, key)
    if source is None:
        return []
    value = source.config.identity[key]
    differing = (node for node in group if node.config.identity.get(key) != value)
    return [Repair(node.pod, source.pod, (), agreed) for node in differing]


def _prior_members(observation: Observation, nodes: Sequence[Node]) -> Sequence[Node]:
    """Returns the nodes whose values count: a node that joins does not count."""
    return [node for node in nodes if node.name in observation.prior_members] or nodes


def _groups_by_scheme(nodes: Sequence[Node], key: str) -> Iterable[list[Node]]:
    """Groups nodes by the scheme of an administrator's password hash. If a node does not have this
    administrator, the scheme of its other hashes counts."""
    groups = defaultdict[str, list[Node]](list)
    for node in nodes:
        hashes = node.config.hashes
        any_hash = next(iter(hashes.values()), "")
        scheme, _, _ = (hashes.get(key) or any_hash).partition(" ")
        groups[scheme].append(node)
    return groups.values()


def _agreed_source(members: Sequence[Node], key: str, preferred_source: str | None) -> Node | None:
    """Returns the node that the user named, or else one whose value more than half of the members
    have. None if there is no such node with this setting."""
    candidates = [node for node in members if key in node.config.identity]
    if preferred_source is not None:
        return next((node for node in candidates if node.pod == preferred_source), None)
    counts = Counter(node.config.identity[key] for node in candidates)
    winners = (node for node in candidates if 2 * counts[node.config.identity[key]] > len(members))
    return next(winners, None)


def _longest_running(members: Sequence[Node], key: str) -> Node | None:
    """Returns the longest-running node with this setting: among equally old ones, the first."""
    candidates = [node for node in members if key in node.config.identity]
    longest = max((node.uptime for node in candidates), default=0.0)
    return next((node for node in candidates if longest - node.uptime < TIE_SECONDS), None)


# --- other administrators ---


def differing_administrators(observation: Observation) -> Mapping[str, str]:
    """Returns the administrators that differ between the members of a finished cluster, each with
    how it differs. couchdiscover's own administrator is left out."""
    members = [node for node in observation.joined_nodes if node.finished]
    return compare_administrators(_with_present_credentials(members), observation.user)


def compare_administrators(nodes: Sequence[Node], own_user: str) -> Mapping[str, str]:
    """Returns the other administrators that differ between these nodes, each with how."""
    found = {}
    for key in sorted({key for node in nodes for key in node.config.hashes}):
        user = key.partition("/")[2]
        if user != own_user and len({node.config.identity.get(key) for node in nodes}) > 1:
            lacking = [node.pod for node in nodes if key not in node.config.identity]
            found[user] = f"missing on {join_names(lacking)}" if lacking else "different hashes"
    return found


# --- the UUID in the volume markers ---


def kept_uuid(observation: Observation) -> str:
    """Returns the UUID in the members' newest volume marker, "" if no marker has a UUID. Among
    equally new markers, the most common UUID wins."""
    members = _prior_members(observation, observation.joined_nodes)
    markers = [node.volume_marker for node in members if node.volume_marker and node.kept_uuid]
    counts = Counter(marker.server_uuid for marker in markers)
    ranked = [(marker.at, counts[marker.server_uuid], marker.server_uuid) for marker in markers]
    return max(ranked)[-1] if ranked else ""


def uuid_to_keep(observation: Observation) -> str:
    """Returns the UUID for a new volume marker: that of most pods, or else the one kept so far."""
    counts = Counter(node.config.uuid for node in observation.joined_nodes if node.config.uuid)
    pods = len(observation.topology.expected)
    for uuid, nodes in counts.items():
        if 2 * nodes > pods:
            return uuid
    return kept_uuid(observation)


def _needs_kept_uuid(observation: Observation) -> bool:
    """Whether the nodes have lost the UUID of the volume markers.

    A configured UUID would be on each node. So the UUID is lost if no two nodes have the same UUID.
    A single node shows the loss only until it generates a UUID.
    """
    if not kept_uuid(observation):
        return False
    members = _prior_members(observation, observation.joined_nodes)
    with_uuid = [node for node in members if UUID in node.config.identity]
    lacking = {node.pod for node in members if UUID not in node.config.identity}
    source = observation.policy.sync_settings_from
    if source is not None and source not in lacking:
        return False  # the user's choice wins
    if len(with_uuid) == 1:
        return len(members) > 1 and with_uuid[0].uptime < ESTABLISHED_SECONDS
    uuids = {node.config.identity[UUID] for node in with_uuid}
    return len(uuids) == len(with_uuid)


def _node_with_kept_uuid(observation: Observation) -> Node | None:
    """Returns a node that still has the UUID of the volume markers."""
    kept = kept_uuid(observation)
    return next((node for node in observation.joined_nodes if node.config.uuid == kept), None)


def changed_uuids(observation: Observation) -> Mapping[str, str]:
    """Returns the former UUID, if the nodes agree on another one. Also a source that the user has
    named could have generated its UUID after a restart."""
    kept, nodes = kept_uuid(observation), observation.joined_nodes
    present = {node.config.uuid for node in nodes}
    is_changed = kept and len(present) == 1 and present.isdisjoint({kept, ""})
    return {kept: ""} if is_changed else {}


def uuid_seems_generated(observation: Observation) -> bool:
    """Whether restarted nodes would lack the UUID: one has lacked it, or no mounted file can set
    it. CouchDB does not tell from which file a setting comes."""
    topology = observation.topology
    if topology.volume(LOCAL_SETTINGS).persistent is not False:
        return False
    may_be_configured = any("etc" in path.split("/") for path in topology.volumes)
    return not may_be_configured or any(node.lacked_uuid for node in observation.nodes)


def uuid_at_risk(observation: Observation) -> Mapping[str, str]:
    """Returns the UUID if ``run`` could be too late to restore it. CouchDB's own replications start
    within seconds, and a single node does not show whether it has generated a new UUID."""
    is_single = not observation.expects_several and len(observation.listed) == 1
    if not (is_single or observation.has_replications) or not uuid_seems_generated(observation):
        return {}
    uuid = uuid_to_keep(observation) if any(node.finished for node in observation.nodes) else ""
    return {uuid: ""} if uuid else {}

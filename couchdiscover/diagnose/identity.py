"""Finds shared settings that differ between members, and decides which node's value to copy.

All members must have the same administrator password hashes, ``[couchdb] uuid`` and session secret.
But CouchDB does not replicate these *shared settings*, and a restarted container can come back with
values of its own. Such differences are routine, so they never stop a command.

For example, after couchdb-2 restarts, couchdb-0 and couchdb-1 still agree. ``compare_settings``
then returns a ``Repair`` that copies their values to couchdb-2. Without a majority, the node that
has run longest is the source. There are three exceptions:

* A secret from the environment is what the user wants, so it is never overwritten.
* Two hashes do not reveal whether the passwords differ, or which password is newer. So we copy only
  the hash of couchdiscover's own administrator, unless the user names a source pod
  (``Policy.sync_settings_from``). That hash is safe to copy between nodes that have accepted our
  login with the same password.
* If all nodes restart together, they can all lose the UUID. ``run`` therefore stores it in the
  volume marker, and we restore this *kept UUID*.

Start at ``compare_settings``. For each setting, it calls ``_groups_that_share`` to find the nodes
that can exchange it, and ``_repairs`` to choose the source within each group. The two later
sections cover the other administrators and the kept UUID.

We compare *fingerprints*, which are digests of the values, so no secret passes through this module.
``config.fingerprints`` has one for each shared setting that a node has, by ``section/key``, and
``config.hashes`` is the part of it for the administrators (``admins/USER``). Only the UUID is also
available in plain text, as ``config.uuid``. This module sends no requests.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from functools import lru_cache

from msgspec import Struct
from msgspec.structs import replace

from couchdiscover.cluster.nodes import SECRET, UUID, Node
from couchdiscover.cluster.observation import Observation
from couchdiscover.couch.releases import Behaviour
from couchdiscover.output.listing import join_names

TIE_SECONDS = 3.0
"""Nodes whose uptimes differ by less than this are treated as equally old, so that pods that start
together choose the same source. It is below the 7 s that we measured between two pods of a rolling
restart (Kubernetes 1.34)."""

ESTABLISHED_SECONDS = 3600.0
"""If only one node has a UUID, and has run for this long, its UUID wins over the kept UUID, because
the user could have set it, and replications use it by now. The hour is a judgement: a shorter
time would accept more accidentally generated UUIDs, and a longer one would overwrite more UUIDs
that are in use."""

LOCAL_SETTINGS = "/opt/couchdb/etc/local.d"
"""The folder in which the official image saves changed settings, and a generated UUID."""


class Repair(Struct, frozen=True, order=True):
    """Settings that should be copied from one node to another."""

    pod: str
    """The pod whose node receives the values."""
    source: str
    """The pod from whose node the values are copied."""
    keys: tuple[str, ...]
    """The settings, each as ``section/key``."""
    agreed: bool = True
    """Whether the source was chosen by a majority, by the user or by the kept UUID. False if it is
    merely the node that has run longest, which the step's message then points out."""


class SettingsDifferences(Struct, frozen=True):
    """How the shared settings differ between the nodes: the result of ``compare_settings``."""

    repairs: tuple[Repair, ...] = ()
    """The differences that copying a value resolves."""
    with_differing_env_secrets: tuple[str, ...] = ()
    """All compared pods if their session secrets differ but come from the environment, in which
    case we leave the secrets alone. Otherwise empty."""
    secretless: bool = False
    """Whether there are several nodes, and none of them has a session secret."""
    without_uuid: tuple[str, ...] = ()
    """All compared pods if the kept UUID must be restored from the volume markers, because no node
    has it any more. That includes pods that have generated another UUID. Otherwise empty."""


# Several callers ask about the same observation. The cache is small, because each entry keeps a
# whole observation in memory.
@lru_cache(2)
def compare_settings(observation: Observation) -> SettingsDifferences:
    """Compares the shared settings of the members, and returns what should be copied where.

    Reports nothing until some node has finished the cluster setup, because the setup's last action,
    ``finish_cluster``, copies the same values to all members anyway.
    """
    nodes = observation.joined_nodes  # the members, and the nodes that this run adds
    if not any(node.finished for node in nodes):
        return SettingsDifferences()
    secrets = {node.pod: node.config.fingerprints.get(SECRET) for node in nodes}
    # `secret_intended`: the container sets COUCHDB_SECRET, or we may not read whether it does.
    from_environment = observation.topology.secret_intended
    is_only_in_markers = _needs_kept_uuid(observation) and not _node_with_kept_uuid(observation)
    keys = _shared_keys(observation)
    if is_only_in_markers:
        keys.remove(UUID)  # there is no node to copy it from
    # Merge the settings that go from the same source to the same pod into one repair. A repair
    # without `keys` describes just that direction, so it serves as the key for merging.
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
        with_differing_env_secrets=tuple(secrets) if from_environment and secrets_differ else (),
        secretless=len(nodes) > 1 and not any(secrets.values()),
        without_uuid=tuple(node.pod for node in nodes) if is_only_in_markers else (),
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
    """Splits the nodes into groups within which a setting can safely be copied.

    A node would mistake a hash of an unknown scheme for a plain password. A hash is therefore
    copied only between nodes that use the same scheme, unless the user has named a source and all
    nodes understand all schemes.
    """
    nodes = observation.joined_nodes
    if not key.startswith("admins/"):
        return [nodes]
    sharing = _with_current_credentials(nodes)
    has_named_source = observation.policy.sync_settings_from is not None
    if has_named_source and all(node.has(Behaviour.READS_ALL_PASSWORD_SCHEMES) for node in nodes):
        return [sharing]
    return _groups_by_scheme(sharing, key)


def _with_current_credentials(nodes: Iterable[Node]) -> list[Node]:
    """Leaves out the nodes that still use the previous credentials during a password rotation.

    We copy no hash to or from such a node, so that only its restart changes its password.
    """
    return [node for node in nodes if not node.has_former_credentials]


def _repairs(observation: Observation, group: Sequence[Node], key: str) -> list[Repair]:
    """Chooses the source for one setting, and returns a repair for each node that differs from it.

    The source is the first of these that applies:

    1. A node that still has the kept UUID, if that UUID must be restored.
    2. The pod that the user has named.
    3. A node with the majority's value.
    4. The node that has run longest.

    The repairs have no ``keys`` yet, so that the caller can merge those of several settings.
    """
    # `voters` are the nodes that count towards a majority, and that rules 2 to 4 choose from.
    voters = _voters_among(observation, group)
    if not any(key in node.config.fingerprints for node in voters):
        voters = group  # only joining nodes have a value
    preferred_source = observation.policy.sync_settings_from
    lacking = {node.pod for node in group if key not in node.config.fingerprints}
    if key == UUID and preferred_source in lacking:
        preferred_source = None  # a named pod without a UUID has none to offer

    if key == UUID and _needs_kept_uuid(observation):
        source = _node_with_kept_uuid(observation)  # rule 1
    else:
        source = _agreed_source(voters, key, preferred_source)  # rules 2 and 3
    agreed = source is not None
    # If the user named a pod that we cannot use, we copy nothing instead of guessing.
    if source is None and preferred_source is None:
        source = _longest_running(voters, key)  # rule 4
    if source is None:
        return []
    value = source.config.fingerprints[key]
    differing = (node for node in group if node.config.fingerprints.get(key) != value)
    return [Repair(node.pod, source.pod, (), agreed) for node in differing]


def _voters_among(observation: Observation, nodes: Sequence[Node]) -> Sequence[Node]:
    """Returns those of the ``nodes`` that are voters, or all of them if none is.

    This keeps joining nodes from outvoting the existing cluster.
    """
    return [node for node in nodes if node.name in observation.voters] or nodes


def _groups_by_scheme(nodes: Sequence[Node], key: str) -> Iterable[list[Node]]:
    """Groups nodes by the scheme of an administrator's password hash.

    A node that lacks this administrator is grouped by the scheme of another of its hashes.
    """
    groups = defaultdict[str, list[Node]](list)
    for node in nodes:
        hashes = node.config.hashes
        any_hash = next(iter(hashes.values()), "")
        # The fingerprint of a hash begins with the scheme and its iterations, then a space.
        scheme, _, _ = (hashes.get(key) or any_hash).partition(" ")
        groups[scheme].append(node)
    return groups.values()


def _agreed_source(members: Sequence[Node], key: str, preferred_source: str | None) -> Node | None:
    """Returns the node that the user named or, if none was named, a node with the majority's value.

    Returns None if the named node is not among ``members`` or lacks the setting, or if no value is
    shared by more than half of the members.
    """
    candidates = [node for node in members if key in node.config.fingerprints]
    if preferred_source is not None:
        return next((node for node in candidates if node.pod == preferred_source), None)
    values = {node: node.config.fingerprints[key] for node in candidates}
    votes = Counter(values.values())
    return next((node for node in candidates if 2 * votes[values[node]] > len(members)), None)


def _longest_running(members: Sequence[Node], key: str) -> Node | None:
    """Returns the longest-running node that has this setting. In a tie, the first node wins."""
    candidates = [node for node in members if key in node.config.fingerprints]
    longest = max((node.uptime for node in candidates), default=0.0)
    return next((node for node in candidates if longest - node.uptime < TIE_SECONDS), None)


# --- other administrators ---


def differing_administrators(observation: Observation) -> Mapping[str, str]:
    """Returns the other administrators that differ between the members of a finished cluster.

    This selects the nodes for ``compare_administrators``. It skips nodes that still use the
    previous credentials, because a password rotation has yet to reach them.
    """
    members = [node for node in observation.joined_nodes if node.finished]
    return compare_administrators(_with_current_credentials(members), observation.user)


def compare_administrators(nodes: Sequence[Node], own_user: str) -> Mapping[str, str]:
    """Returns the administrators, except ``own_user``, that differ between these nodes.

    Each user name maps to a phrase for messages, such as "missing on couchdb-1".
    """
    found = {}
    for key in sorted({key for node in nodes for key in node.config.hashes}):
        user = key.partition("/")[2]
        if user != own_user and len({node.config.fingerprints.get(key) for node in nodes}) > 1:
            lacking = [node.pod for node in nodes if key not in node.config.fingerprints]
            found[user] = f"missing on {join_names(lacking)}" if lacking else "different hashes"
    return found


# --- the UUID in the volume markers ---
# `node.kept_uuid` is what one volume's marker stores, and `kept_uuid()` picks the cluster's value
# from those. Suppose that it is K, and that the user has named no source:
#
#   UUIDs of three nodes   what happens
#   K, K, none             `_needs_kept_uuid` is false, and the majority's K is copied as usual
#   K, X, Y                it is true, and K is copied from `_node_with_kept_uuid`
#   X, Y, none             it is true, but no node has K, so all pods are in `without_uuid`
#   X, X, X                X is taken as configured: `changed_uuids` reports the change, and
#                          `uuid_to_keep` chooses X for new markers
#
# `uuid_at_risk` warns in advance of the cases in which restoring K could fail.


def kept_uuid(observation: Observation) -> str:
    """Returns the cluster's UUID from the members' newest volume marker, or "" if none stores one.

    Among equally new markers, the most common UUID wins.
    """
    members = _voters_among(observation, observation.joined_nodes)
    markers = [node.volume_marker for node in members if node.volume_marker and node.kept_uuid]
    counts = Counter(marker.server_uuid for marker in markers)
    # Tuples sort by their first field first: the marker's time, and then the UUID's frequency.
    ranked = [(marker.at, counts[marker.server_uuid], marker.server_uuid) for marker in markers]
    return max(ranked)[-1] if ranked else ""


def uuid_to_keep(observation: Observation) -> str:
    """Returns the UUID to store in a new volume marker.

    This is the UUID that more than half of the expected pods use, or else the UUID kept so far.
    """
    counts = Counter(node.config.uuid for node in observation.joined_nodes if node.config.uuid)
    pods = len(observation.topology.expected)
    for uuid, node_count in counts.items():
        if 2 * node_count > pods:
            return uuid
    return kept_uuid(observation)


def _needs_kept_uuid(observation: Observation) -> bool:
    """Whether the nodes have lost their UUID, so that the kept UUID should be restored.

    A UUID that the user has configured would be the same on each node, whereas generated UUIDs all
    differ. So we treat the UUID as lost if no two nodes share one. For example, after a restart of
    all three pods, two have generated different UUIDs, and the third has none yet.
    """
    if not kept_uuid(observation):
        return False
    members = _voters_among(observation, observation.joined_nodes)
    with_uuid = [node for node in members if UUID in node.config.fingerprints]
    lacking = {node.pod for node in members if UUID not in node.config.fingerprints}
    source = observation.policy.sync_settings_from
    if source is not None and source not in lacking:
        return False  # the user's choice wins, unless we can see that this pod has no UUID
    if len(with_uuid) == 1:
        # A lone UUID could be generated or configured. We leave it alone if there is no other
        # member to compare with, or if it has been in use for long.
        return len(members) > 1 and with_uuid[0].uptime < ESTABLISHED_SECONDS
    uuids = {node.config.fingerprints[UUID] for node in with_uuid}
    return len(uuids) == len(with_uuid)  # all differ, or no node has one


def _node_with_kept_uuid(observation: Observation) -> Node | None:
    """Returns a node that still has the UUID of the volume markers."""
    kept = kept_uuid(observation)
    return next((node for node in observation.joined_nodes if node.config.uuid == kept), None)


def changed_uuids(observation: Observation) -> Mapping[str, str]:
    """Returns ``{kept UUID: ""}`` if all nodes now agree on a different UUID, and otherwise ``{}``.

    This is reported even if the user has named the source, because that node could also have
    generated its UUID after a restart. The result is a mapping because this is a finder for the
    table in ``problems.py``, whose results map each subject of a message to a detail.
    """
    kept, nodes = kept_uuid(observation), observation.joined_nodes
    present = {node.config.uuid for node in nodes}
    is_changed = kept and len(present) == 1 and present.isdisjoint({kept, ""})
    return {kept: ""} if is_changed else {}


def uuid_seems_generated(observation: Observation) -> bool:
    """Whether the UUID seems to be generated rather than configured, so that a restart loses it.

    CouchDB does not reveal which file a setting comes from, so we infer it. ``LOCAL_SETTINGS`` must
    be known not to be persistent. In addition, either no mounted volume could hold an ini file, or
    this run has seen a node without a UUID.
    """
    topology = observation.topology
    if topology.volume(LOCAL_SETTINGS).persistent is not False:
        return False
    # A mount such as /opt/couchdb/etc/default.d could hold an ini file with the UUID.
    may_be_configured = any("etc" in path.split("/") for path in topology.volumes)
    return not may_be_configured or any(node.lacked_uuid for node in observation.nodes)


def uuid_at_risk(observation: Observation) -> Mapping[str, str]:
    """Returns ``{UUID: ""}`` if ``run`` could be too late to restore that UUID after a restart.

    A UUID that seems generated is at risk if ``_replicator`` has documents, whose replications make
    a restarted node generate a new one within seconds. It is also at risk if there is only one
    node, because a generated UUID then looks like a configured one.

    Like ``changed_uuids``, this is a finder: the key is the message's subject, and "" means that it
    has no detail.
    """
    is_single = not observation.expects_several and len(observation.all_members) == 1
    if not (is_single or observation.has_replications) or not uuid_seems_generated(observation):
        return {}
    uuid = uuid_to_keep(observation) if any(node.finished for node in observation.nodes) else ""
    return {uuid: ""} if uuid else {}


def shortened_credentials(observation: Observation) -> dict[str, str]:
    """Finds a user name or a password of which CouchDB reads only a part."""
    return {cause: ""} if (cause := observation.shortened_credentials) else {}


def shortened_before_installation(observation: Observation) -> dict[str, str]:
    """Finds the same, but only while no pod that runs, or could be running, has been in use."""
    is_used = any(node.has_seen_setup or node.has_databases for node in observation.nodes)
    is_new = observation.nodes and not is_used and not observation.unseen_pods
    return shortened_credentials(observation) if is_new else {}

"""Tells whose volume each node has: its own, a new one after a loss, another node's, or a copy of a
running node's volume. Pure.

A volume keeps its files when its node gets another name; the shard maps then contain names of nodes
that no longer exist. The volume marker, which ``run`` leaves, tells the name that a volume had.
Without a marker, CouchDB's own history does: it has the node's name for each ``_dbs`` by its UUID
(src/mem3/src/mem3_rpc.erl, ``save_checkpoint_rpc``). Without both, the files tell, if only one
volume has them. Ordinals are not evidence.
"""

import re
from collections.abc import Iterable, Mapping
from functools import lru_cache
from typing import NamedTuple

from msgspec.structs import replace

from couchdiscover.cluster.nodes import Node, host_of, is_address
from couchdiscover.cluster.observation import Observation
from couchdiscover.couch.shards import Copy, NodeNames, ShardFile, ShardMap, Trace


def names_in_history(node: Node) -> list[str]:
    """Returns the node names that this volume had according to CouchDB's history, the latest
    first."""
    traces = [(trace.at, trace.node) for trace in node.traces if trace.uuid == node.uuid]
    return [name for _, name in sorted(traces, reverse=True)]


def former_names_of(node: Node) -> tuple[str, ...]:
    """Returns the old node names of a volume, the most certain first: from its marker, or else from
    the history."""
    marker = node.marker
    names = (marker.node, *marker.was) if marker is not None else names_in_history(node)
    return tuple(dict.fromkeys(name for name in names if name != node.name))


@lru_cache(2)
def pods_by_old_name(observation: Observation) -> Mapping[str, tuple[str, ...]]:
    """Returns old node names from the shard maps, each with the pods that may have its volume. That
    is one pod if the evidence or the user (``--former-name``) tells which.

    Names whose volume is not here are left out: it was lost, or belongs to another cluster. So are
    names that only occur in shard maps with a missing range, which stay unchanged.
    """
    names_in_maps = [
        shard_map.names
        for database, shard_map in observation.maps.items()
        if database not in incomplete_databases(observation)
    ]
    old_names = frozenset().union(*names_in_maps) - observation.names_in_use
    pods_by_name: dict[str, tuple[str, ...]] = {
        name: (pod,)
        for name, pod in observation.policy.pods_by_former_name.items()
        if name in old_names
    }
    unassigned = [
        (node, observation.unnamed[node.pod])
        for node in observation.nodes
        if (node.pod,) not in pods_by_name.values()
    ]
    for name in sorted(old_names - pods_by_name.keys()):
        candidates = [node for node, files in unassigned if files & observation.named[name]]
        likeliest = (
            [node for node, _ in unassigned if name in former_names_of(node)[:1]]
            or [node for node in candidates if name in former_names_of(node)]
            or [node for node in candidates if node.marker is None and not names_in_history(node)]
        )
        if likeliest:
            pods_by_name[name] = tuple(node.pod for node in likeliest)
    return pods_by_name


@lru_cache(2)
def incomplete_databases(observation: Observation) -> frozenset[str]:
    """Returns the databases of which no running node has some shard range."""
    if observation.unavailable:
        return frozenset()
    elsewhere = observation.names_in_use - observation.names
    ranges = _ranges_of(file for node in observation.nodes for file in node.files)
    return frozenset(
        database
        for database, shard_map in observation.maps.items()
        if not shard_map.count_copies(
            elsewhere, ranges.get(_Database(database, shard_map.suffix), ())
        )
    )


@lru_cache(2)
def unmapped_databases(observation: Observation) -> Mapping[str, ShardMap]:
    """Returns databases of which only files that no shard map names have some range. Each has its
    shard map, or one without nodes, to which the ranges of these files are added.

    An older suffix is that of a former database with the same name. A member that is away could
    have newer documents, so it counts as running.
    """
    if observation.unavailable:
        return {}
    running = observation.names_in_use | observation.listed
    deleted = observation.deleted.difference(observation.policy.undelete)
    ranges = _ranges_of(
        file
        for node in observation.nodes
        for file in observation.unnamed[node.pod]
        if file.database not in deleted
    )
    empty = {
        file
        for old, has_others in observation.copies.unshared.items()
        for _, file in observation.copies_near(old)
        if not has_others
    }
    found = dict[str, ShardMap]()
    for (database, suffix), files in sorted(ranges.items()):
        shard_map = observation.maps.get(database, ShardMap(database, {}, suffix=suffix))
        if shard_map.suffix != suffix:
            continue
        found.pop(database, None)  # these files are newer
        served = {
            range_: names
            for range_, names in shard_map.by_range.items()
            if shard_map.file(range_) not in empty
        }
        named = replace(shard_map, by_range=served)
        if not named.count_copies(running) and named.count_copies(running, files):
            all_ranges = {**dict.fromkeys(sorted(files), ()), **shard_map.by_range}
            found[database] = replace(shard_map, by_range=all_ranges)
    return found


class _Database(NamedTuple):
    """A database. Another one with the same name has another suffix."""

    name: str
    suffix: str


def _ranges_of(files: Iterable[ShardFile]) -> Mapping[_Database, set[str]]:
    """Returns the ranges of shard files by database and suffix."""
    ranges: dict[_Database, set[str]] = {}
    for file in files:
        if file.range:
            ranges.setdefault(_Database(file.database, file.suffix), set()).add(file.range)
    return ranges


@lru_cache(2)
def replaced_volumes(observation: Observation) -> Mapping[str, str]:
    """Returns the node names that another node remembers with another ``_dbs``, each with the last
    time at which the old volume was seen, "" if not known."""
    uuids = {node.uuid for node in observation.nodes}
    last_seen: dict[str, str] = {}
    for node in observation.nodes:
        seen = node.marker.seen.items() if node.marker is not None else ()
        marked = [Trace(name, uuid) for name, known in seen for uuid in known]
        for trace in (*marked, *node.traces):
            if trace.node != node.name and trace.uuid not in uuids:
                last_seen[trace.node] = max(last_seen.get(trace.node, ""), trace.at)
    return last_seen


def could_be_lost(observation: Observation, copy: Copy) -> bool:
    """Whether the documents of an empty copy could have been on an earlier volume of its node,
    because the present one is younger than the database.

    If another node has a volume that had this node's name, the shard map could mean that one.
    """
    claimed = {old for node in observation.nodes for old in former_names_of(node)}
    for node in observation.nodes:
        if node.name == copy.node:
            names = {node.name} if node.name in claimed else {node.name, *former_names_of(node)}
            times = [trace.at for trace in node.traces if trace.uuid == node.uuid]
            was_replaced = not names.isdisjoint(replaced_volumes(observation))
            if was_replaced and not copy.file.made_after(min(times, default="")):
                return True
    return False


@lru_cache(2)
def lost_volumes(observation: Observation) -> Mapping[str, str]:
    """Returns the names of the nodes whose volume was lost, each with the last time at which
    another node saw the old volume, "" if not known.

    Such a node's volume has no marker, and another node remembers its node name with another
    ``_dbs``. A volume that had another name before was not lost, but moved.
    """
    last_seen = replaced_volumes(observation)
    return {
        node.name: last_seen[node.name]
        for node in observation.nodes
        if node.marker is None and node.name in last_seen and not former_names_of(node)
    }


class DuplicatedVolumes(NamedTuple):
    """The pods that have the copy of a volume, and those that have the original. Each has the name
    of the other node."""

    copies: Mapping[str, str]
    originals: Mapping[str, str]


@lru_cache(2)
def duplicated_volumes(observation: Observation) -> DuplicatedVolumes:
    """Finds running nodes with the same volume: an original and its copy.

    The volume marker tells which is which. Without a marker, the node from which the shard maps
    expect more files has the original. CouchDB's history does not tell: once the two nodes have
    connected, it has both names.
    """
    copies: dict[str, str] = {}
    originals: dict[str, str] = {}
    for node in observation.nodes:
        for name, uuid in sorted(observation.others.items()):
            if uuid != node.uuid:
                continue
            named = observation.named
            is_original = len(named.get(node.name, ())) > len(named.get(name, ()))
            if node.marker is not None:
                is_original = node.marker.node == node.name
            pods = originals if is_original else copies
            pods[node.pod] = name
    return DuplicatedVolumes(copies, originals)


@lru_cache(2)
def new_names(observation: Observation) -> Mapping[str, str]:
    """Returns the present node name of each volume, by the name that its node had before."""
    names = {node.pod: node.name for node in observation.nodes}
    return {
        old_name: names[pods[0]]
        for old_name, pods in pods_by_old_name(observation).items()
        if len(pods) == 1 and pods[0] in names
    }


@lru_cache(2)
def retired_names(observation: Observation) -> NodeNames:
    """Returns the names that no node uses any more.

    These are old names of the present volumes, and other old names of the same StatefulSets, whose
    volumes are missing. Members of another StatefulSet could only be stopped.
    """
    replaced = new_names(observation).keys() - observation.names_in_use
    statefulsets = set(map(_statefulset_of, replaced))
    return frozenset(
        name
        for name in (observation.listed | observation.named.keys()) - observation.names_in_use
        if _statefulset_of(name) in statefulsets
    )


def _statefulset_of(name: str) -> str:
    """Returns what the node names of one StatefulSet have in common."""
    host = host_of(name)
    if is_address(host):
        return "address"  # a pod that is replaced gets another address
    pod, _, domain = host.partition(".")
    return f"{re.sub('-?[0-9]+$', '', pod)}.{domain}"

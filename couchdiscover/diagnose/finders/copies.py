"""Finds shard copies that are incomplete, unreadable, lost, or too few.

The finders up to `volume_unverified` concern the contents of copies. The remaining ones count
copies in the shard maps, and differ in why there are too few: members have stopped
(`copies_unavailable`), only one member has a range (`copies_single`), or a map lists fewer than
`[cluster] n` (`copies_too_few`). `nodes_empty` counts by node, and finds members with no copies.
"""

import re
from collections.abc import Callable

from couchdiscover.cluster.copy_states import CopyState
from couchdiscover.cluster.nodes import (
    SYSTEM_DATABASES,
)
from couchdiscover.cluster.observation import Observation
from couchdiscover.couch.shards import Copy, ShardMap, count_copies
from couchdiscover.diagnose import volumes
from couchdiscover.diagnose.finders import (
    Finder,
    Subjects,
    find_pods,
    joined_nodes,
    without_details,
)
from couchdiscover.diagnose.finders.members import databases_diverged, members_stale
from couchdiscover.diagnose.finders.nodes import is_single_node
from couchdiscover.diagnose.finders.renamed import renamed_pods
from couchdiscover.diagnose.finders.zones import zone_missing
from couchdiscover.output.listing import clip, counted, join_names


def copies_incomplete(observation: Observation) -> Subjects:
    """Finds pods with shard copies that are incomplete, or that have not been checked.

    An unchecked copy is left out if some copy of the same file is unreadable, because that is why
    it was not checked, and ``copies_unreadable`` reports the cause.
    """
    copies, subjects = observation.copies, {}
    unreadable = [copies.files_on(node.name, CopyState.UNREADABLE) for node in observation.nodes]
    for node in observation.nodes:
        unchecked = copies.files_on(node.name, CopyState.NOT_CHECKED).difference(*unreadable)
        if files := copies.files_on(node.name, CopyState.INCOMPLETE) | unchecked:
            subjects[node.pod] = counted(len(files), "shard copy", "shard copies")
    # A node that must not join cannot catch up either.
    diverged = databases_diverged(observation) if subjects else {}
    return {pod: count for pod, count in subjects.items() if pod not in diverged}


CopyFilter = Callable[[Observation, Copy], bool]
"""A predicate that selects some of the unreadable shard copies."""

MACHINE_FAULTS = re.compile(
    r"\b(e(acces|perm|rofs|io|stale|busy|nospc|dquot|mfile|nfile|nomem|again|notconn|nodev|nxio)"
    r"|all_dbs_active|system_limit|insufficient_storage|timeout|nodedown)\b"
)
"""Matches errors that blame the machine or the process, not the file: POSIX errors and limits."""

QUOTED_PATH = re.compile(r',?\s*"[^"]*\.couch"')
"""Matches the path of a shard file in an error message of CouchDB."""

REASON_LENGTH = 50
"""How many characters of CouchDB's error we quote, to leave room for the file's path."""


def copies_unreadable(is_wanted: CopyFilter) -> Finder:
    """Returns a finder for pods whose nodes keep failing to read shard files.

    It considers only copies that are in the shard map and that ``is_wanted`` selects. The detail
    contains one file's path and CouchDB's error.
    """

    def find(observation: Observation) -> Subjects:
        files = dict[str, list[str]]()
        for copy, reason in observation.copies.unreadable.items():
            is_mapped = observation.copies.states.get(copy) is CopyState.UNREADABLE
            if is_mapped and is_wanted(observation, copy):
                cause = QUOTED_PATH.sub("", reason)  # the path would crowd out the cause
                text = f"file {copy.file.path}.couch: {clip(cause, REASON_LENGTH)}"
                files.setdefault(observation.pod_by_name[copy.node], []).append(text)
        return {pod: join_names(files[pod], shown=1) for pod in sorted(files)}

    return find


def is_fault_of_machine(observation: Observation, copy: Copy) -> bool:
    """Whether a copy is unreadable for a reason that implies no damage, such as a full disk."""
    return bool(MACHINE_FAULTS.search(observation.copies.unreadable[copy]))


def is_last_copy(observation: Observation, copy: Copy) -> bool:
    """Whether this unreadable copy is the last one, so that CouchDB could not refill it.

    That is so if the healthy copies do not cover its whole range. It can take several of them,
    because other nodes may have split the range.
    """
    copies = observation.copies
    healthy_ranges = tuple(
        other.file.range
        for other in observation.overlapping_copies(copy.file)
        # A healthy copy is on an available node, and is complete. `not_sources` are the copies that
        # are unreadable, like this one, or that have to be refilled themselves.
        if other.node in observation.available_names and other not in copies.not_sources
        if other not in copies.incomplete
    )
    return count_copies(healthy_ranges, copy.file.range) == 0


def copies_not_compared(observation: Observation) -> Subjects:
    """Finds pods that reject our credentials, if this run had nothing to compare some copy with.

    That copy could lack documents that exist on those pods.
    """
    refusing = (pod for pod, node in observation.unavailable.items() if node.refusal)
    return without_details(refusing) if observation.copies.tally.without_peer else {}


def how_to_complete(observation: Observation) -> str:
    """Returns the command that will find, and refill, the incomplete copies that this run found.

    With many databases, each run reads a different sample, so the command can need
    ``--all-copies``.
    """
    needs_all_copies = observation.policy.all_copies or observation.copies.tally.not_yet_read
    return f"`couchdiscover run{' --all-copies' if needs_all_copies else ''}`"


def documents_lost(observation: Observation) -> Subjects:
    """Finds databases that lost the last complete copy of a range, unless the user accepts that."""
    return {} if observation.policy.accept_data_loss else without_details(observation.copies.lost)


def volume_unverified(observation: Observation) -> Subjects:
    """Finds pods whose lost volume has been refilled, although ``run`` has not recorded that yet.

    A volume is *lost* if the node has returned under its old name with a new volume. Until ``run``
    records that the new volume is complete, the node's volume is still treated as lost.
    """
    unfinished_states = CopyState.INCOMPLETE, CopyState.NOT_CHECKED, CopyState.LOST
    lost = volumes.lost_volumes(observation).keys() & observation.mapped.keys()
    complete = {name for name in lost if not observation.copies.files_on(name, *unfinished_states)}
    return find_pods(observation, lambda node: node.name in complete and not node.is_closed_by_us)


def copies_unavailable(observation: Observation) -> Subjects:
    """Finds databases in which stale members have reduced a range to one copy or none.

    A database is reported only if its lowest number of copies has dropped. Nothing is reported
    while volumes are renamed, because the stale members are then merely the old names of running
    nodes.
    """
    stale = members_stale(observation).keys()
    if not stale or renamed_pods(observation):
        return {}

    def has_lost_redundancy(layout: ShardMap) -> bool:
        with_stale = layout.min_copies(observation.all_members)
        without_stale = layout.min_copies(observation.all_members - stale)
        return without_stale < with_stale and without_stale < 2

    return without_details(observation.maps.where(has_lost_redundancy))


def copies_single(observation: Observation) -> Subjects:
    """Finds databases with a range that only one member stores.

    A single node is exempt, because it cannot have more copies, and so is ``--allow-one-copy``.
    """
    if observation.policy.allow_one_copy or is_single_node(observation):
        return {}
    return without_details(
        observation.maps.where(lambda layout: layout.min_copies(observation.all_members) == 1)
    )


def nodes_empty(observation: Observation) -> Subjects:
    """Finds members without shard copies, as after a scale-up.

    Members that are being drained are left out. So are members outside the placement's zones,
    because ``rebalance``, which the message recommends, would move nothing to them.
    """
    if observation.maps.keys() <= SYSTEM_DATABASES:
        return {}  # there is hardly any data
    ignored = observation.cordoned.union(observation.mapped)
    pods = {node.pod for node in joined_nodes(observation) if node.name not in ignored}
    return without_details(pods - zone_missing(observation).keys())


def copies_too_few(observation: Observation) -> Subjects:
    """Finds databases with fewer copies than ``[cluster] n``, if a member could take another one.

    Nothing is reported with a ``[cluster] placement``, because CouchDB then ignores ``n``.
    """
    # Without any node there are no shard maps, so the first test also protects `nodes[0]`.
    if observation.maps.keys() <= SYSTEM_DATABASES or observation.nodes[0].config.placement:
        return {}
    wanted = min(len(observation.nodes), observation.nodes[0].config.copies)
    staying = {node.name for node in joined_nodes(observation)} - observation.cordoned
    # With `--allow-one-copy`, a single copy is intended. No copy at all is a different problem.
    lowest_reported = 2 if observation.policy.allow_one_copy else 1

    def fewest(layout: ShardMap) -> int:
        return layout.min_copies(layout.names)

    def has_too_few(layout: ShardMap) -> bool:
        # A node stores at most one copy of a range, so some staying member must lack one.
        has_room = any(staying.difference(names) for names in layout.by_range.values())
        return has_room and lowest_reported <= fewest(layout) < wanted

    maps = observation.maps
    return {name: f"{fewest(maps[name])} of {wanted}" for name in maps.where(has_too_few)}

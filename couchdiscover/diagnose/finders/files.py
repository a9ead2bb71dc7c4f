"""Finds shard files that no shard map lists, and shard maps that list former members.

A file is *mapped* if a shard map lists it on its node, and otherwise *unmapped*, in which case
CouchDB does not serve it. Shard maps list nodes by name, so ``observation.mapped`` is keyed by node
name, while ``observation.unmapped`` holds the unmapped files of each volume, and is keyed by pod.

A *layout* is a shard map without the database's name. Many databases share one, so ``maps.where``
tests each layout once, and returns the names of the matching databases.
"""

from collections import Counter
from collections.abc import Callable, Mapping

from couchdiscover.cluster.nodes import (
    Node,
)
from couchdiscover.cluster.observation import Observation
from couchdiscover.couch.file_sets import FileSet
from couchdiscover.diagnose import volumes
from couchdiscover.diagnose.finders import Subjects, without_details
from couchdiscover.diagnose.finders.members import two_clusters
from couchdiscover.output.listing import describe_size, join_names


def copies_on_former_members(observation: Observation) -> Subjects:
    """Finds databases whose shard maps list nodes that are not members.

    The detail is the number of copies that remain, such as "2 left". Old names of renamed volumes,
    and databases that lack a whole range, are reported as other problems.
    """
    # Any other name in a shard map is that of a former member.
    accounted_for = observation.all_members | volumes.pods_by_old_name(observation).keys()
    live_members = observation.all_members & observation.names_in_use
    return {
        database: f"{observation.maps[database].min_copies(live_members)} left"
        for database in observation.maps.where(lambda layout: layout.names - accounted_for)
        if database not in volumes.incomplete_databases(observation)
    }


def files_unmapped(observation: Observation) -> Subjects:
    """Finds databases with a range that exists only in files that no shard map lists.

    This happens, for example, if a backup is restored without ``_dbs.couch``. A database whose
    shard map contains the old name of a renamed volume is left out.
    """
    old_names = volumes.pods_by_old_name(observation).keys()
    unmapped = volumes.unmapped_databases(observation)
    databases = {*unmapped.where(lambda layout: not layout.names & old_names)}
    if databases and two_clusters(observation):
        # The observation has merged the shard maps of both clusters, so one cluster's files can
        # look unmapped. Keep only databases with a file that its own node's maps do not list.
        databases &= {name for node in observation.nodes for name in _unmapped_on(node).databases}
    return without_details(databases)


def _unmapped_on(node: Node) -> FileSet:
    """Returns the shard files of a node that its own shard maps do not expect there."""
    return node.files.sharded - node.maps.files_by_node.get(node.name, ())


def files_obsolete(observation: Observation) -> Subjects:
    """Finds databases with leftover files that do not belong in any shard map.

    Such a database was deleted, or was replaced by a new one with the same name. Or it has no shard
    map, and its files lack a range. If they covered all ranges, ``adopt`` could build a map from
    them, and ``files_unmapped`` would report the database instead, provided that all pods respond.
    """
    # Treat the databases of `files_unmapped` as mapped, so that they are not reported twice.
    maps = observation.maps.with_maps(volumes.unmapped_databases(observation).values())
    # Select the files whose database has no shard map, or a map with another creation time.
    return _databases_with(observation, maps.other_files)


def files_with_unique_documents(observation: Observation) -> Subjects:
    """Finds databases whose unmapped files have documents that no other copy is known to have.

    Databases that need such files to cover all their ranges are left out, because
    ``files_unmapped`` reports them.
    """
    already_reported = volumes.unmapped_databases(observation)
    unique = observation.copies.unmapped.unique
    to_report = FileSet(file for file in unique if file.database not in already_reported)
    return _databases_with(observation, lambda files: files & to_report)


NOTABLE_BYTES = 10_000_000
"""The total size from which old files are reported, as an amount that people notice on a volume."""


def files_left(observation: Observation) -> Subjects:
    """Finds pods that still have the old files of moved copies, each with their total size.

    Pods that are being drained are left out, and so is a total below ``NOTABLE_BYTES``.
    """
    sizes = Counter[str]()
    for copy, size in observation.copies.unmapped.old_sizes.items():
        pod = observation.pod_by_name.get(copy.node, "")
        if copy.node not in observation.cordoned and copy.file in observation.unmapped.get(pod, ()):
            sizes[pod] += size
    return describe_sizes(sizes) if sizes.total() >= NOTABLE_BYTES else {}


def describe_sizes(sizes: Mapping[str, int]) -> Subjects:
    """Turns sizes in bytes into subjects whose details are readable sizes."""
    return {subject: describe_size(size) for subject, size in sizes.items()}


def how_to_free(observation: Observation) -> str:
    """Returns advice on deleting the old files that moves have left.

    ``rebalance`` deletes an old file only after its node has restarted, because a request that
    began before the move could still use the file.

    If ``_global_changes`` exists, it must be deleted first, because it would report the whole
    database as deleted.
    """
    if "_global_changes" not in observation.maps:
        return "restart these pods and run `couchdiscover rebalance` again"
    return (
        "restart these pods, delete the database `_global_changes`, run `couchdiscover rebalance`, "
        "and create it again. That resets `_db_updates`"
    )


def _databases_with(observation: Observation, select: Callable[[FileSet], FileSet]) -> Subjects:
    """Returns the databases of the unmapped files that ``select`` picks, with a file as detail."""
    by_pod = {pod: select(files) for pod, files in observation.unmapped.items()}

    def describe_files(database: str) -> str:
        paths = [
            f"{file.path} on {pod}"
            for pod, files in by_pod.items()
            for file in files.of_database(database)
        ]
        return join_names(paths, shown=1)

    return {name: describe_files(name) for name in FileSet().union(*by_pod.values()).databases}

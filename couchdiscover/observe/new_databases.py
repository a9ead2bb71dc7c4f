"""Recognizes the databases that clients create during a run, so that we do not wait for them.

An *observation* (one reading of all nodes) is not atomic. A database that is created between two of
our requests can appear to lack files, a shard map or documents on some node. If clients keep
creating databases, every observation could find another one, and the run would never end.

We verify copies in order to find what a node has missed while it was away. If no node has come or
gone since a database was created, there is no such absence to make up for. So we remember which
databases existed when a node last came or went (the *baseline*), and treat later ones as *new*.

An old database also looks new if its shard map reaches the nodes late. That must not pass when
``check`` says whether a pod's volume can be given up (``diagnose/redundancy.py``), so there we also
require a creation time within this run, which is part of each file's name (``dated_in_run``).
"""

import math

from msgspec import Struct

from couchdiscover.cluster.nodes import SYSTEM_DATABASES
from couchdiscover.cluster.observation import Observation
from couchdiscover.couch.file_sets import FileSet
from couchdiscover.observe.readers import Readers

CLOCK_TOLERANCE = 2
"""By how many seconds a creation time may lie outside the run. Both have only whole seconds, and
a creation can already be under way when the run begins."""


class NewDatabases(Struct):
    """Tells new databases from those that existed when a node last came or went."""

    _baseline: FileSet | None = None
    """The shard files in the first observation since that change. None before any observation.

    Unlike a database's name, its files' names include its creation time. So a database that a
    client has deleted and created again is recognized as new.
    """
    _began_at: float = math.inf
    """The nodes' time before this run first listed their files, in Unix seconds."""

    def note_beginning(self, readers: Readers) -> None:
        """Records the nodes' time, at the first call at which any node has responded."""
        if self._began_at == math.inf:
            self._began_at = _time_of_nodes(readers)

    def dated_in_run(self, readers: Readers, files: FileSet) -> FileSet:
        """Returns those files whose names have a creation time within this run."""
        earliest = self._began_at - CLOCK_TOLERANCE
        latest = _time_of_nodes(readers) + CLOCK_TOLERANCE
        return FileSet(file for file in files if earliest <= (file.made_at or 0) <= latest)

    def update_and_find_files(self, observation: Observation, previous: Observation) -> FileSet:
        """Resets the baseline if necessary, and returns the files of the databases created since.

        After a reset, no existing database is new. We reset the baseline in two cases:

        * The nodes have changed since ``previous``. A node that was away can bring or lack any
          database.
        * A member outside the StatefulSet is connected, and no node is being refilled. We do not
          observe that member, so a database that looks new could be an old one that it has brought.
        """
        files = observation.maps.files | observation.files
        has_outside_member = bool(observation.members_without_pod & observation.connected)
        # `run` keeps a node that lost its volume in maintenance mode while CouchDB *refills* it.
        # Mistaking an old database for a new one then only postpones its check: the end of that
        # mode is a change of the nodes, which resets the baseline.
        is_refilling = any(node.is_refilling for node in observation.nodes)
        distrusts_new = has_outside_member and not is_refilling
        if self._baseline is None or distrusts_new or not has_same_nodes(observation, previous):
            self._baseline = files
        new = files.without_databases_of(self._baseline)
        # System databases come from the cluster setup rather than from clients, so none is new.
        return new.difference(*map(new.of_database, SYSTEM_DATABASES))


def _time_of_nodes(readers: Readers) -> float:
    """Returns the latest time in any node's last response, or infinity if there is no node.

    We take the latest, so that a slow clock cannot make old databases look new.
    """
    times = (readers.of_pod(node.pod).server_time for node in readers.observation.nodes)
    return max(times, default=math.inf)


def has_same_nodes(observation: Observation, previous: Observation) -> bool:
    """Whether no node has come or gone between two observations, from the clients' point of view.

    A restart, a new volume, and a change of connections, members or maintenance mode all count.
    """
    # Both observations order their nodes by pod ordinal, so `zip` pairs each node with itself.
    return observation.available_names == previous.available_names and all(
        (node.uuid, node.connected, node.members) == (before.uuid, before.connected, before.members)
        and node.is_in_maintenance == before.is_in_maintenance
        and node.started == before.started
        for node, before in zip(observation.nodes, previous.nodes, strict=False)
    )

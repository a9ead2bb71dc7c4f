"""Recognizes the databases that clients create during a run, so that we do not wait for them.

An observation is not atomic. If a client creates a database between two of our requests, that
database can appear to lack files, a shard map or documents on some node. On a cluster where clients
keep creating databases, every observation could find another one, and the run would never end.

Such a database needs no verification, as long as all nodes were present when it was created. So we
remember which databases existed when a node last came or went, and treat later ones as *new*.
"""

from msgspec import Struct

from couchdiscover.cluster.nodes import SYSTEM_DATABASES
from couchdiscover.cluster.observation import Observation
from couchdiscover.couch.file_sets import FileSet
from couchdiscover.observe.copies.outages import has_restarted


class NewDatabases(Struct):
    """Tells new databases from those that existed when a node last came or went."""

    _baseline: FileSet | None = None
    """The files in the first observation since that change. None before the first observation."""

    def update_and_find_files(self, observation: Observation, previous: Observation) -> FileSet:
        """Resets the baseline if necessary, and returns the files of the databases created since.

        A node that was away can bring or lack any database, so nothing is treated as new if the
        nodes have changed since ``previous``. A connected member outside the StatefulSet has the
        same effect, because we do not observe it, and it could have brought the database. The
        exception is while a node is being refilled.
        """
        files = observation.maps.files | observation.files
        has_outside_member = bool(observation.members_without_pod & observation.connected)
        # While a node that lost its volume is refilled in maintenance mode, we can ignore outside
        # members, because all databases are compared after that mode ends.
        is_refilling = any(node.is_refilling for node in observation.nodes)
        distrusts_new = has_outside_member and not is_refilling
        if self._baseline is None or distrusts_new or not has_same_nodes(observation, previous):
            self._baseline = files
        new = files.without_databases_of(self._baseline)
        # System databases come from the cluster setup rather than from clients, so none is new.
        return new.difference(*map(new.of_database, SYSTEM_DATABASES))


def has_same_nodes(observation: Observation, previous: Observation) -> bool:
    """Whether no node has come or gone between two observations, from the clients' point of view.

    A restart, a new volume, and a change of connections, members or maintenance mode all count.
    """
    # Both observations order their nodes by pod ordinal, so `zip` pairs each node with itself.
    return observation.available_names == previous.available_names and all(
        (node.uuid, node.connected, node.members) == (before.uuid, before.connected, before.members)
        and node.is_in_maintenance == before.is_in_maintenance
        and not has_restarted(node, before.uptime)
        for node, before in zip(observation.nodes, previous.nodes, strict=False)
    )

"""Tells which databases clients have created during a run.

Each node gets one request after the other, so such a database can seem to lack files, a shard map,
or documents. But all nodes were there when it was created, and clients could create one for each
observation. So it needs no verification.
"""

from msgspec import Struct

from couchdiscover.cluster.nodes import SYSTEM_DATABASES
from couchdiscover.cluster.observation import Observation
from couchdiscover.couch.file_sets import FileSet
from couchdiscover.observe.copies.outages import has_restarted


class NewDatabases(Struct):
    """Remembers the databases of the first observation since a node has last come or gone."""

    _old: FileSet | None = None

    def find_files(self, observation: Observation, previous: Observation) -> FileSet:
        """Returns ``Observation.new_files``. A node that was away can bring or lack any database,
        and so can a member outside the StatefulSet. Then no database counts as new."""
        files = observation.maps.files | observation.files
        outside_members = observation.members_without_pod & observation.connected
        if any(node.is_refilling for node in observation.nodes):
            outside_members = frozenset()  # all databases are compared after maintenance mode
        if self._old is None or outside_members or not has_same_nodes(observation, previous):
            self._old = files
        new = files.without_databases_of(self._old)
        return new.difference(*map(new.of_database, SYSTEM_DATABASES))


def has_same_nodes(observation: Observation, previous: Observation) -> bool:
    """Whether no node has come or gone between two observations, as far as clients can tell."""
    return observation.available_names == previous.available_names and all(
        (node.uuid, node.connected, node.members) == (before.uuid, before.connected, before.members)
        and node.is_in_maintenance == before.is_in_maintenance
        and not has_restarted(node, before.uptime)
        for node, before in zip(observation.nodes, previous.nodes, strict=False)
    )

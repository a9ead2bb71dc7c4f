"""Decides whether CouchDB itself could bring back a document that was just worn out.

A document is *worn out* if a client has updated it more often than ``_revs_limit`` and then deleted
it. A file that has missed those updates holds a revision that CouchDB no longer recognizes as an
ancestor of the deletion, so any replication between that file and a copy brings the document back.

A move must remove such a revision before it continues to fill the file, or lists it in the shard
map. But it cannot help if CouchDB is already replicating the file, or may do so at any time because
a shard map lists it, if only that on the PVC of a removed pod. Only these cases are excused
(``Limit.WORN_IN_A_FILL``, ``Limit.WORN_WHILE_AWAY`` and ``Limit.LAST_WRITES_RETURN``). A file
that merely waits outside the shard map is not, even if its node is down or the move was killed.
"""

from couchdiscover.commands.move.internals import fill_placeholder
from couchdiscover_sandbox.couchdb.volume import ShardMap
from tests.support.histories.scaling.release import Release

REACTION = 0.01
"""Seconds after the updates at which we look for an excuse a second time.

A move can only check a file first and use it afterwards, and the updates can fall in between. The
time is shorter than any pause of a move, so it covers only requests in direct succession.
"""


def could_return(cluster: Release, shards: ShardMap, name: str) -> bool:
    """Whether a file in which a worn-out document is still alive is out of a move's control."""
    (range_,) = shards.ranges_of(name)
    path, nodes = shards.path(range_), cluster.network.nodes
    maps = (node.map_of(shards.name) for node in nodes.values())
    listed = {owner for other in maps if other for owner in other.by_range.get(range_, ())}

    def is_in_use(node: str) -> bool:
        has_placeholder = any(fill_placeholder(source, node) in listed for source in listed)
        return node in listed or has_placeholder or cluster.network.replication.is_busy(node, path)

    files = {node: nodes[node].volume.shards.get(path) for node in nodes}
    outdated = (node for node, file in files.items() if file and name in file.live)
    absent = {*map(cluster.name_of, cluster.pods)} - nodes.keys()
    is_abandoned = any(name in file.live for file in cluster.abandoned_copies(shards.name))
    return is_abandoned or any(map(is_in_use, (*outdated, *absent)))

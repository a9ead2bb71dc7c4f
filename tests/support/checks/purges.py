"""Checks that no member is removed from ``_nodes`` while a purge checkpoint still refers to it.

A *purge checkpoint* is a local document (``_local/purge-mem3-…``) in a shard file, which records
how far purges have been replicated to another node. If that node is no longer a member, CouchDB
3.5.2 could neither replicate nor compact the file after its next restart. The simulator writes
these checkpoints but does not raise that error, so the tests forbid the state itself.
"""

from collections.abc import Iterable, Iterator

from couchdiscover_sandbox.couchdb import Node


def find_checkpoints_of(name: str, node: Node) -> Iterator[str]:
    """Describes each purge checkpoint whose target is ``name``, on a node and on its members.

    The search includes members that are down, and files that no shard map lists.
    """
    nodes = node.network.nodes
    for member in sorted((node.members | {node.name}) & nodes.keys() - {name}):
        for path, file in nodes[member].volume.shards.items():
            for local_id, body in file.local.items():
                if local_id.startswith("purge-mem3-") and body.get("target") == name:
                    yield f"a purge checkpoint in {path} on {member} still contains {name}"


class BeforeRemoval:
    """Remembers the members of each node before a command."""

    def __init__(self, nodes: Iterable[Node]) -> None:
        self._members = {node: (node.volume, {*node.members}) for node in nodes}
        # The command is not to blame if an earlier deletion is replicated while it runs.
        self._deleted = {
            name for node in self._members for name in node.membership.docs.keys() - node.members
        }

    def find_left_behind(self) -> Iterator[str]:
        """Describes the purge checkpoints that contain a member which was removed since."""
        for node, (volume, members) in self._members.items():
            if node.volume is volume:
                for name in sorted(members - node.members - self._deleted):
                    yield from find_checkpoints_of(name, node)

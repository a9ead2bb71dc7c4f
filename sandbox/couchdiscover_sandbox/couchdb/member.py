"""The state of a simulated node, without its HTTP interface.

``Node`` depends on the network and on the request handlers, which in turn need the state of the
nodes. They use this base class of ``Node``, so that the imports are not circular.
"""

import secrets
from collections.abc import Iterable

from couchdiscover.couch.releases import Behaviour
from couchdiscover_sandbox.couchdb.config import Config
from couchdiscover_sandbox.couchdb.volume import SHARD_PATH, File, ShardMap, Volume

NO_NAME = "nonode@nohost"
"""Erlang's name for a node without a name. It connects to no other node."""


class Member:
    """A node's name, process, configuration and volume."""

    def __init__(self, name: str, version: str) -> None:
        self.name = name
        self.host = name.partition("@")[2]
        self.version = version
        self.running = False
        self.frozen = False
        self.cookie = ""
        self.config = Config({})
        self.volume = Volume()
        self.short_names = False
        """Whether Erlang was started with ``-sname``."""
        self.started_at = 0.0
        """When the process started, on the network's clock. Decrease it to pretend an uptime."""

    def has(self, behaviour: Behaviour) -> bool:
        """Whether the node's release behaves so, according to the program's table."""
        return behaviour.holds_in(self.version)

    @property
    def is_old(self) -> bool:
        """Whether the release knows only the old password hashes."""
        return not self.has(Behaviour.READS_ALL_PASSWORD_SCHEMES)

    @property
    def dbs(self) -> File:
        """This node's ``_dbs`` database, which contains the shard maps."""
        return self.volume.dbs

    @property
    def membership(self) -> File:
        """This node's ``_nodes`` database, which contains a document for each member."""
        return self.volume.nodes

    @property
    def members(self) -> set[str]:
        """The node names in ``_nodes``."""
        return self.membership.live

    @property
    def maintenance(self) -> str | None:
        """The maintenance mode: ``true`` or ``nolb``. Any other value means none."""
        return self.config.get("couchdb", "maintenance_mode")

    def uuid(self) -> str:
        """Returns ``[couchdb] uuid``, after generating and storing one if it is not set."""
        if self.config.get("couchdb", "uuid") is None:
            self.config.set("couchdb", "uuid", secrets.token_hex(16))
        return self.config.sections["couchdb"]["uuid"]

    def speaks_to(self, other: "Member") -> bool:
        """Whether this node's Erlang naming mode allows a connection to the other node's name.

        With ``-name``, the other host must contain a dot or a colon, or Erlang reports ``Hostname
        couchdb-0 is illegal``. With ``-sname``, it must contain neither. A node without a name
        never connects.
        """
        dotted = "." in other.host or ":" in other.host
        return NO_NAME not in (self.name, other.name) and dotted != self.short_names

    def agrees(self, other: "Member") -> bool:
        """Whether two nodes have the same members and shard maps."""
        same_members = self.membership.checksum == other.membership.checksum
        return same_members and self.dbs.checksum == other.dbs.checksum

    def map_of(self, name: str) -> ShardMap | None:
        """Returns the shard map of a database, None if this node has none."""
        document = self.dbs.get(name)
        if document is None or document.winner.deleted:
            return None
        return ShardMap.of(document)

    def copy_of(self, shards: ShardMap, hash_range: str) -> File:
        """Returns this node's copy of a range. Like CouchDB, creates a missing file."""
        path = shards.path(hash_range)
        return self.volume.shards.get(path) or self.create_file(path)

    def create_file(self, path: str) -> File:
        """Creates a shard file, with the properties of the database that its name belongs to."""
        match, file = SHARD_PATH.fullmatch(path), File()
        if match and (document := self.dbs.get(match[2])):
            file.props = document.winner.body.get("props", {})
        self.volume.shards[path] = file
        return file

    def lists(self, name: str, path: str) -> bool:
        """Whether this node's shard map lists the file ``path`` for the node ``name``."""
        match = SHARD_PATH.fullmatch(path)
        shards = self.map_of(match[2]) if match else None
        return bool(match and shards and (name, path) in shards.near(match[1]))

    def create_files(self, names: Iterable[str]) -> None:
        """Creates the missing shard files that the maps of these databases assign to this node.

        A real node does so when it receives a shard map (src/mem3/src/mem3_shards.erl).
        """
        for shards in filter(None, map(self.map_of, names)):
            for hash_range, holders in shards.by_range.items():
                if self.name in holders:
                    self.copy_of(shards, hash_range)

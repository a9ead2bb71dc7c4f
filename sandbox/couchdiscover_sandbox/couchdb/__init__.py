"""A simulated CouchDB: its nodes answer like recorded real ones, including their pitfalls."""

from couchdiscover_sandbox.couchdb.network import Network
from couchdiscover_sandbox.couchdb.node import Node
from couchdiscover_sandbox.couchdb.volume import Volume

__all__ = ["Network", "Node", "Volume"]

"""A simulated CouchDB cluster that imitates real nodes, including their pitfalls.

Tests need to stop, freeze, wipe and partition nodes, and to wait through long timeouts, which is
slow with real servers. The simulated nodes are Python objects that share one clock, so a test can
skip the waiting.

Read ``node.py`` first: it starts a node and routes its HTTP requests. ``network.py`` connects the
nodes, ``replication.py`` synchronizes their shard copies, and ``volume.py`` stores their data.

In ``sandbox/tests``, ``test_recordings.py`` compares the simulator with the responses of real nodes
in ``tests/recorded``, while ``test_drift.py`` and ``test_unusual_states.py`` compare it with
running nodes. Paths such as ``src/mem3/src/mem3.erl`` refer to CouchDB's source.
"""

from couchdiscover_sandbox.couchdb.network import Network
from couchdiscover_sandbox.couchdb.node import Node
from couchdiscover_sandbox.couchdb.volume import Volume

__all__ = ["Network", "Node", "Volume"]

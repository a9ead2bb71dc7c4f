"""Changes to CouchDB nodes that several commands make in the same way.

The commands decide when to make them. No module here knows a command, a plan or a step.

* ``maintenance.py`` starts and ends a maintenance mode so that the next run can end it, too.
* ``listeners.py`` makes ``couch_peruser`` and the replicator notice a changed shard map.
* ``purge_checkpoints.py`` removes former node names and false values from purge checkpoints.
* ``maps.py`` copies missing shard maps, and removes those of a killed move.
* ``batch_count.py`` lets a move's replications send more changes in one go.
* ``room.py`` finds out whether a node's disk is full.
"""

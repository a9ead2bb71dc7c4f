"""Queries the CouchDB nodes and builds the ``Observation`` on which every command bases its plan.

Read ``observer.py`` first: it calls most other modules in turn. ``readers.py`` sends requests to
all nodes in parallel, and ``copies/`` compares shard copies. The records that this package fills in
are defined in ``cluster/``. The code here only reads from CouchDB.
"""

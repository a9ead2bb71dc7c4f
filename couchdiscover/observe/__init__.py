"""Asks the nodes, and returns an ``Observation``. It only reads. Read ``observer.py`` first.

``copies/`` compares shard copies, and ``readers.py`` sends requests to all nodes at once.
"""

"""Asks the nodes, and returns an ``Observation``. It only reads. Read ``observer.py`` first."""

"""Assembles the CouchDB nodes of a Kubernetes StatefulSet into one verified cluster.

To follow a command through the code, start at ``cli/app.py``, which defines the commands, and
continue with ``engine/loop.py`` and ``commands/run/``. docs/design.md explains the ideas and the
terms that the packages share.
"""

__version__ = "1.1.0"

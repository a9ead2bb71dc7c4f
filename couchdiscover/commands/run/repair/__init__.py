"""The part of ``run`` that repairs a member which was down or has lost its volume.

CouchDB serves clients from a shard copy however far behind it is, so joining the cluster is not
enough. Read ``plan.py`` first, which decides what the node still needs. ``steps.py`` describes the
possible changes, and ``apply/`` sends them.
"""

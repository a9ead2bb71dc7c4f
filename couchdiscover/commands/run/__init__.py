"""The ``run`` and ``plan`` commands, which join the nodes of a StatefulSet into one cluster.

``run`` has two modes. Outside the StatefulSet, for example in a Job, it sets up all nodes. Inside a
CouchDB pod, it adds only that pod's node, and its exit code decides whether the pod becomes Ready.
``plan`` prints the steps without applying them.

Read ``plan.py`` first, which decides what is left to do. The other files are:

* ``steps.py`` and ``apply.py``: the possible changes, and the requests that make them.
* ``readiness.py`` and ``blocking.py``: whether a pod may become Ready.
* ``opening.py`` and ``absent_peers.py``: how long a starting node stays in maintenance mode.
* ``empty_nodes.py``: how long an empty pod waits for an earlier cluster.
* ``command.py``: the entry point, which hands these parts to the loop in ``engine/``.
* ``introduction.py``: the log's first lines.
* ``creation_lock.py``: keeps two runs from creating databases at the same time.
* ``repair/``: completes the shard copies of a node that was down or has lost its volume.
"""

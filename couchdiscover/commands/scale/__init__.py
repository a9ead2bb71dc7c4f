"""The ``scale`` command: changes the number of CouchDB nodes without losing data.

Changing a StatefulSet's replicas is not enough, because CouchDB neither moves data to a new node
nor away from a node that is removed. ``scale`` therefore combines other commands:

* Up: set the replicas, join the new nodes (``run``), and move data to them (``rebalance``).
* Down: empty the pods (``drain``), set the replicas, and remove the former members (``run``).

Setting the replicas is the only step of its own. With ``--phase``, another tool such as Helm sets
them, and two hooks run the parts before and after: the *drain hook* and the *join hook*.

Read ``command.py`` first, and then ``removal.py``, which decides whether a pod can safely be
removed. ``planners.py`` plans each part, with the checks in ``plan.py``.
"""

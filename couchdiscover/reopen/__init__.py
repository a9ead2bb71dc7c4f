"""The ordinary container of a CouchDB pod, which executes ``run`` after each restart of CouchDB.

Our pods start CouchDB in maintenance mode, and the initContainer's ``run`` opens the node once it
has caught up. But Kubernetes does not repeat an initContainer if only CouchDB restarts, so the node
would then stay closed.

``watch.py`` decides when to execute ``run``, ``ini.py`` keeps a mode that the user has set from
being taken for ours, and ``compactions.py`` cleans up after a stop. The process lives as long as
the pod, so it imports only the standard library, which leaves the container's memory to ``run``.
"""

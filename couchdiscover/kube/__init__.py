"""Learns from Kubernetes which pods should form the cluster, and how to connect to them.

Read ``topology.py`` first, which defines the result, and then ``discovery.py``, which builds it.
The other modules fall into these groups:

* Choosing the StatefulSet: ``target.py`` and ``names.py``.
* Talking to the API server: ``client.py``, with ``access.py``, ``kubeconfig.py``, ``plugin.py`` and
  ``proxy.py`` for the connection, and ``objects.py`` for the responses.
* Interpreting the StatefulSet and its Service: ``statefulset.py``, ``images.py``, ``endpoints.py``
  and ``service.py``.
* Finding CouchDB's administrator: ``credentials.py`` and ``environment.py``.
* Reaching pods from outside the Kubernetes cluster: ``forward.py``.
"""

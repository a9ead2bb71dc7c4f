"""A simulated Kubernetes API with real or simulated CouchDB nodes, all on loopback addresses.

The demo, the tests and the benchmark use it to run couchdiscover without a Kubernetes cluster. Read
``testbed.py`` first: its ``Sandbox`` ties the other modules together. The simulated CouchDB is in
``couchdb/``, and ``real.py`` runs real nodes.
"""

from couchdiscover_sandbox.testbed import Intercept, Proceed, Sandbox

__all__ = ["Intercept", "Proceed", "Sandbox"]

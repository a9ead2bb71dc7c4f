"""A Kubernetes API and CouchDB nodes on loopback, for the demo, the tests and the benchmark."""

from couchdiscover_sandbox.testbed import Intercept, Proceed, Sandbox

__all__ = ["Intercept", "Proceed", "Sandbox"]

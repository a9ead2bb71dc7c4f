"""The Kubernetes Job that generates CouchDB's Secret and UUID, which the pods need to start.

Read ``job.py``, which contains all of the logic. ``__main__.py`` only starts it.
"""

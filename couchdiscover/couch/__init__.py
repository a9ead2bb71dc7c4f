"""A client for CouchDB's HTTP API. It sends requests and parses responses, but makes no decisions.

Start with ``shards.py``, which defines shard files, copies and shard maps. ``reader.py`` has a
method for each endpoint that we read, and ``writer.py`` has all the writes. Both send their
requests through ``wire.py``, and raise the errors in ``failures.py``. ``answers.py`` validates the
responses, ``map_documents.py`` parses shard maps, and ``log_safety.py`` cleans CouchDB's texts.

``catalog.py``, ``file_sets.py`` and ``shard_maps.py`` are collections that keep a cluster with a
hundred thousand databases in little memory.
"""

"""Finds out which shard copies are complete. This package only reads from CouchDB.

CouchDB serves clients from a shard copy however far behind it is, and does not report when the copy
has caught up, for example after a restart or the loss of a volume. So we compare the copies
ourselves, in order to delay a pod's readiness until its copies are complete.

Read ``states.py`` first, which says when a copy counts as complete, and then ``watch.py``, which
coordinates the reading. Most other modules are tools of ``watch.py``. ``index_wait.py`` says when
new copies are indexed, with the help of ``indexes.py`` and ``refill_indexes.py``.

These terms are used throughout:

* A *source* of a copy is a copy on another node whose range overlaps its range.
* A *transfer* is a pair of a source and a *target*, the copy that should receive its documents.
* A *push* is one run of CouchDB's internal replication from a source to a target.
* A *refill* is the filling of a copy from nothing, because its volume was lost or its file is
  missing.
"""

"""The ``adopt`` command, which makes volumes readable again after their nodes were renamed.

A shard map lists nodes by name. If the names change, for example because snapshots were restored
into another namespace, CouchDB can no longer find the files. ``adopt`` writes the new names into
the shard maps, and then makes the copies equal. docs/how-to/restore.md is the user's guide.

Read ``plan.py`` first, which decides what is left to do. The other files are:

* ``steps.py`` and ``apply.py``: the possible changes, and the requests that make them.
* ``shard_maps.py``: computes a database's new shard map from the files that exist.
* ``verification.py``: tracks which adopted copies still have to be compared.
* ``observe.py``: counts the replications that an adoption would start.
* ``command.py``: the entry point, with the checks that come before any write.
"""

"""``rebalance`` and ``drain``: move shard copies while CouchDB is in use.

Read ``phases.py`` first: it says how one copy moves. ``placement.py`` chooses the copies, and
``plan.py`` the next steps. These three are pure. ``observe.py`` reads what they need, ``apply/``
writes, and ``command.py`` ties them to the loop.
"""

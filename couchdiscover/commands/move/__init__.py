"""The ``rebalance`` and ``drain`` commands, which move shard copies while clients keep working.

CouchDB never moves data by itself: a new node gets no copies of the existing databases, and a node
that is removed takes its copies with it. ``rebalance`` evens out the data, ``drain`` empties the
pods that are about to be removed, and ``scale`` builds on both.

Read ``phases.py`` first, which explains how one copy moves. ``placement.py`` chooses which copies
move where, and ``plan.py`` decides the next steps. These three do no I/O: ``observe.py`` reads what
they need, ``apply/`` carries out the steps, and ``command.py`` connects all of them to the engine's
loop. docs/design.md#moves has the idea and the guarantees.
"""

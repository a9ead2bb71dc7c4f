"""Works out what is wrong with a cluster, and what the user should do about it.

The input is an ``Observation``, one reading of the StatefulSet and of all its nodes. Nothing in
this package sends a request, so every command can diagnose the same observation in the same way.

Read ``problems.py`` first: it has the table of all problems, with their messages and their effect
on each command. ``finders/`` detects most of them, and ``keys.py`` lists their public names. The
other modules analyze one subject each, such as renamed and lost volumes (``volumes.py``).
"""

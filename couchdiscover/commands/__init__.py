"""The commands of couchdiscover, one package each. Read ``run/`` first: it is the main job.

The packages are built alike. ``plan.py`` decides what is left to do, ``steps.py`` describes the
possible changes, and ``apply`` sends them to CouchDB (``check`` has no steps). ``command.py`` hands
these parts to the loop in ``engine/``, which observes the cluster, plans and applies until nothing
is left to do.
"""

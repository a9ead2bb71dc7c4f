"""``run`` and ``plan``: make the nodes one cluster. This is what couchdiscover exists for.

``plan.py`` says what is left to do, ``readiness.py`` and ``blocking.py`` whether a pod may become
Ready. ``steps.py`` names the steps, and ``apply.py`` sends them. ``command.py`` ties them to the
loop. ``creation_lock.py`` lets one run at a time create databases. The repair of shard copies is in
``repair/``.
"""

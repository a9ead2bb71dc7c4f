"""The ``volume`` commands, which list, replace, prune, attach and restore the pods' volumes.

They change objects in Kubernetes, which the other commands leave alone, so they have a simpler loop
of their own: read, plan, ask, and then carry out the steps in order.

* ``inventory.py`` describes what Kubernetes has: the StatefulSet, pods, PVCs and volumes.
* ``plan/`` turns that into steps (``steps.py``), or refuses.
* ``apply.py`` carries out the steps, and verifies each.
* ``nodes.py`` asks CouchDB whether a volume is still needed, and follows a refill.
* ``command.py`` connects them. Start reading there.
"""

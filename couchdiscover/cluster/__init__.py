"""What is observed of the nodes, and what is wrong with them. Nothing here writes.

``observe.py`` asks the nodes, and returns an ``Observation``. ``problems.py`` judges it.
"""

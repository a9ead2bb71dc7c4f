"""The loop that all commands share: observe the cluster, decide, act, and repeat.

This package imports no command. Each command plugs in its own decisions and writes through the
interfaces in ``planner.py``. Read ``loop.py`` first, then ``verdicts.py`` (what a planner can ask
the loop to do) and ``steps.py`` (how a change is described).
"""

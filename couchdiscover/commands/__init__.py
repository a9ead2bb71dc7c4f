"""The commands. ``run/`` is the main job: read it first.

Each folder has a ``command.py``, which ties its plan and its steps to the loop of ``engine/``.
"""

"""Repairs the shard copies of a node that was away or has lost its volume, once it is a member.

``plan.py`` says what is left to do, ``steps.py`` names the steps, and ``apply/`` sends them.
"""

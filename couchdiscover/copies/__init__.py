"""Which shard copies are complete: what to read next, and how two copies compare. It only reads.

Read ``watch.py`` first: it uses all the other modules.
"""

"""Which shard copies are complete. It only reads.

``states.py`` says why a copy keeps a pod from becoming Ready, and ``watch.py`` what is read to find
that out. The other modules are the tools of ``watch.py``.
"""

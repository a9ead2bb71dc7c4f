"""The immutable records that describe a cluster, as ``observe/`` has read it.

Nothing here sends a request, so planners can use these records and remain pure functions. Read
``observation.py`` first: its ``Observation`` contains the records of ``nodes.py`` (one for each
node) and of ``copy_states.py`` (the state of the shard copies).
"""

"""``scale``: changes the number of nodes by combining ``run``, ``drain`` and ``rebalance``.

Only the change of the replicas is its own step. With ``--phase``, another tool such as Helm makes
this change, and hooks run the parts before and after it.
"""

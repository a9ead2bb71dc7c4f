"""``check``: lists the problems of the cluster. Only its write test sends writes."""

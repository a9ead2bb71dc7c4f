"""The ``check`` command: reports the cluster's problems without fixing them.

Read ``command.py`` first, and then ``plan.py``, which decides the result. Only the optional test in
``write_test.py`` sends writes.
"""

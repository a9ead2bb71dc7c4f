"""``adopt``: makes volumes readable again whose nodes have new names.

``observe.py`` reads what only an adoption needs, ``plan.py`` says what is left to do, and
``apply.py`` writes. ``command.py`` ties them to the loop.
"""

"""What is wrong with an observed cluster. Nothing here sends a request.

Read ``problems.py`` first: it has the table of all problems.
"""

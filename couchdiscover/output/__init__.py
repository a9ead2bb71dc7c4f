"""Formats everything that couchdiscover prints, for both people and programs.

A command writes a log to stderr while it works (``log.py``, with ``display.py`` for progress), and
one result to stdout at the end. Read ``report.py`` first: it defines that result, which is printed
either as JSON or, by ``text.py``, as text. docs/reference/output.md shows examples.
"""

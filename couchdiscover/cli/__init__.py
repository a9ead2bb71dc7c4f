"""The command line: turns arguments into settings, runs a command, and reports its result.

Read ``app.py`` first, which defines the commands. An invocation starts in ``main.py``, is
dispatched by ``app.py``, runs in ``command.py``, and ends in ``exit.py``, which prints the report
that ``report.py`` builds. The actual work is in ``couchdiscover/commands/``.
"""

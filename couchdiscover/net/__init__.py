"""Low-level tools that keep a slow or dead server from blocking a command.

Nothing here makes decisions about the cluster. Read ``deadline.py`` first, which defines when a
command gives up. ``http.py`` limits the time and size of each request, ``workers.py`` queries many
nodes in parallel, and ``runtime.py`` lets tests simulate the clock, the threads and the network.
"""

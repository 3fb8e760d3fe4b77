"""Servers of several makes under the same work.

`trio.py` runs processes, `hubs.py` starts mpreg's, `load.py` offers work, and `comparison.py` has turns and tables.
"""
